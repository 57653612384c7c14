// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
)

// otherClusters holds the members of other clusters that the status reports. This member learns
// of one by probing its address, or because it calls.
type otherClusters struct {
	mu      sync.Mutex                     // guards the fields below
	probed  map[string]*admin.OtherCluster // by address; each stays until a probe finds otherwise
	callers map[uint64]otherCaller         // by member ID; each expires unless it calls again
}

type otherCaller struct {
	member  *admin.OtherCluster
	expires time.Time
}

// noteProbed stores what a probe has found. It reports whether the previous probe of that address
// found no cluster or a different one.
func (o *otherClusters) noteProbed(found *admin.OtherCluster) (isNew bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	before := o.probed[found.Address]
	o.probed[found.Address] = found
	return before.GetClusterId() != found.ClusterId
}

// forget records that a probe has found nothing to report at an address.
func (o *otherClusters) forget(address string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.probed, address)
}

// retain forgets the addresses that are no longer probed.
func (o *otherClusters) retain(relations map[string]string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.probed, func(address string, _ *admin.OtherCluster) bool {
		return relations[address] == unrelated
	})
}

// noteCaller remembers for some time a member of another cluster that has called. The call
// replaces what earlier probes have found of that member. It reports whether the member was not
// remembered as a caller.
func (o *otherClusters) noteCaller(caller *admin.OtherCluster, keep time.Duration) (isNew bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	before := o.callers[caller.MemberId]
	o.callers[caller.MemberId] = otherCaller{member: caller, expires: time.Now().Add(keep)}
	maps.DeleteFunc(o.probed, func(_ string, found *admin.OtherCluster) bool {
		return found.MemberId == caller.MemberId
	})
	return time.Now().After(before.expires)
}

// list returns what is known now, sorted by address.
func (o *otherClusters) list() []*admin.OtherCluster {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := slices.Collect(maps.Values(o.probed))
	for _, caller := range o.callers {
		if time.Now().Before(caller.expires) {
			all = append(all, caller.member)
		}
	}
	slices.SortFunc(all, func(a, b *admin.OtherCluster) int { return cmp.Compare(a.Address, b.Address) })
	return all
}
