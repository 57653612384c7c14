// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
)

type otherClusters struct {
	mu      sync.Mutex
	running map[string]*admin.OtherCluster // by address, as of the last probe
	callers map[uint64]otherCaller         // by member
}

type otherCaller struct {
	member *admin.OtherCluster
	until  time.Time
}

// set stores the result of a probe, nil for none, and reports whether it is news.
func (o *otherClusters) set(address string, found *admin.OtherCluster) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	before := o.running[address]
	delete(o.running, address)
	if found == nil {
		return false
	}
	o.running[address] = found
	return before.GetClusterId() != found.ClusterId
}

// retain forgets the addresses that are no longer probed.
func (o *otherClusters) retain(addresses map[string]string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.running, func(address string, _ *admin.OtherCluster) bool { return addresses[address] == "" })
}

// noteCaller remembers for some time a member of another cluster that has called, and
// reports whether it is news.
func (o *otherClusters) noteCaller(m *admin.OtherCluster, keep time.Duration) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	before := o.callers[m.MemberId]
	o.callers[m.MemberId] = otherCaller{m, time.Now().Add(keep)}
	maps.DeleteFunc(o.running, func(_ string, r *admin.OtherCluster) bool { return r.MemberId == m.MemberId })
	return time.Now().After(before.until)
}

func (o *otherClusters) list() []*admin.OtherCluster {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := slices.Collect(maps.Values(o.running))
	for _, s := range o.callers {
		if time.Now().Before(s.until) {
			all = append(all, s.member)
		}
	}
	slices.SortFunc(all, func(a, b *admin.OtherCluster) int { return cmp.Compare(a.Address, b.Address) })
	return all
}
