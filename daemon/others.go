// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
)

// Clients may take another cluster for this one: machines were used before they got the
// setting join, a backup was restored beside the old members, or the majority has returned
// after a recovery. So a member reads the certificates at the addresses where it expects
// its own cluster, and its status reports a fault if one names another.
//
// One case is resolved without an administrator. If a member of this cluster was
// recovered, this cluster was declared lost. Each member that learns so restarts without
// connections to the others. It keeps its data, and serves serializable reads.

// How another cluster is related to this one; see admin.OtherCluster.
const (
	inJoin          = "join"
	atMemberAddress = "member"
	formerMember    = "former"
	stoppedMember   = "superseded"
)

const (
	probeTimeout = 2 * time.Second
	// probeInterval applies while a member is silent. Otherwise it doubles up to
	// maxProbeInterval.
	probeInterval    = time.Second
	maxProbeInterval = 8 * time.Second
)

// otherClusters holds what this member has seen of other clusters.
type otherClusters struct {
	yield   sync.Once
	mu      sync.Mutex
	running map[string]*admin.OtherCluster // by address, as of the last probe
	stopped map[uint64]stoppedAt           // by member
}

type stoppedAt struct {
	member *admin.OtherCluster
	time   time.Time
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
	if o.running == nil {
		o.running = map[string]*admin.OtherCluster{}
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

// noteStopped remembers a member that has learned of the recovery, for keepRefused.
func (o *otherClusters) noteStopped(m *admin.OtherCluster) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.stopped == nil {
		o.stopped = map[uint64]stoppedAt{}
	}
	o.stopped[m.MemberId] = stoppedAt{m, time.Now()}
	maps.DeleteFunc(o.running, func(_ string, r *admin.OtherCluster) bool { return r.MemberId == m.MemberId })
}

func (o *otherClusters) list() []*admin.OtherCluster {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := slices.Collect(maps.Values(o.running))
	for _, s := range o.stopped {
		if time.Since(s.time) < keepRefused {
			all = append(all, s.member)
		}
	}
	slices.SortFunc(all, func(a, b *admin.OtherCluster) int { return cmp.Compare(a.Address, b.Address) })
	return all
}

// watchOtherClusters probes the addresses where another cluster would matter.
func (d *Daemon) watchOtherClusters(ctx context.Context) error {
	former, _, err := d.dir.readNote(recoveredNote)
	if err != nil {
		return err
	}
	for pause := probeInterval; ; pause = min(2*pause, maxProbeInterval) {
		config := d.active.Load()
		addresses := d.addressesToProbe(strings.Fields(former))
		d.others.retain(addresses)
		var probes sync.WaitGroup
		for address, relation := range addresses {
			if relation == atMemberAddress {
				pause = probeInterval
			}
			probes.Go(func() { d.probe(ctx, address, relation) })
		}
		probes.Wait()
		select {
		case <-ctx.Done():
			return nil
		case <-config.replaced:
		case <-time.After(pause):
		}
	}
}

// addressesToProbe returns addresses and their relation to this cluster. It omits those
// at which its members answer.
func (d *Daemon) addressesToProbe(former []string) map[string]string {
	addresses := map[string]string{}
	for _, address := range former {
		addresses[address] = formerMember
	}
	join, _ := joinAddresses(d.config()) // a member that has run needs none
	for _, address := range join {
		addresses[address] = inJoin
	}
	for _, m := range d.node.Members() {
		if addresses[m.Address] = atMemberAddress; m.ID == d.dir.memberID() || d.incarnations.heardWithin(m.ID, 2*identifyInterval) {
			delete(addresses, m.Address)
		}
	}
	delete(addresses, d.peerAddress())
	return addresses
}

// probe finds out which cluster runs at an address.
func (d *Daemon) probe(ctx context.Context, address, relation string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	cluster, member, _ := adminserver.Probe(ctx, address) // zeros if nobody answers
	wasMember := d.machine.Removed(member)
	if cluster == 0 || cluster == d.dir.clusterID() || relation == formerMember && !wasMember {
		d.others.set(address, nil)
		return
	}
	if wasMember {
		relation = formerMember
	}
	if d.others.set(address, &admin.OtherCluster{Address: address, ClusterId: cluster, MemberId: member, Relation: relation}) {
		d.log.Error("a second cluster runs where this one is expected; see cleatctl status", "address", address, "cluster", hexID(cluster))
	}
	if d.peers == nil || !slices.Contains(d.memberIDs(), member) {
		return
	}
	if next := d.peers.RecoveredInto(ctx, address, d.pki.RecoveryDialTLS(member)); next != 0 {
		d.others.yield.Do(func() { d.yieldToRecovery(next, member, address) })
	}
}

// yieldToRecovery restarts this member without connections to the others.
func (d *Daemon) yieldToRecovery(cluster, member uint64, address string) {
	why := fmt.Sprintf("member %s at %s was recovered as cluster %s, so this cluster accepts no more writes; "+
		"it may have writes that the new one lacks, and keeps them. To join the new cluster, run cleatctl invite there, and its command here with --discard. "+
		"To go on with this cluster instead, stop cleatd at %[2]s; then on each member delete %[4]s and restart cleatd",
		d.memberName(member), address, hexID(cluster), filepath.Join(d.dir.path, supersededNote))
	d.log.Error(why)
	if err := d.dir.writeNote(supersededNote, why); err != nil {
		d.fail(fmt.Errorf("%w: %s: %w", ErrConfig, why, err))
		return
	}
	d.requestRestart(restart{"yielding to a recovered cluster", d.replaceMember(false)}) // a join may end meanwhile
}

// checkSuperseded refuses to start a superseded member that needs no other to write.
func (d *Daemon) checkSuperseded() error {
	if d.superseded == "" {
		return nil
	}
	for _, m := range d.node.Members() {
		if !m.Learner && m.ID != d.dir.memberID() {
			d.log.Error(d.superseded)
			return nil
		}
	}
	return fmt.Errorf("%w: %s. This member is the only voter and does not start: move %s away before it joins", ErrConfig, d.superseded, d.dir.path)
}

// onFormerMemberStopped notes that a member from before the recovery has learned of it.
func (d *Daemon) onFormerMemberStopped(cluster, member uint64, remote string) {
	host, _, _ := net.SplitHostPort(remote) // the port is not that of its listener
	d.log.Warn("a member from before the recovery has returned and now refuses writes; it may have some that this cluster lacks",
		"member", hexID(member), "host", host, "cluster", hexID(cluster))
	d.others.noteStopped(&admin.OtherCluster{Address: host, ClusterId: cluster, MemberId: member, Relation: stoppedMember})
}
