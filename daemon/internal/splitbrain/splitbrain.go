// SPDX-License-Identifier: Apache-2.0

// Package splitbrain finds a second cluster where this one is expected.
//
// Clients may take another cluster for this one: machines were used before they got the
// setting join, a backup was restored beside the old members, or the majority has returned
// after a recovery. So a member reads the certificates at the addresses where it expects
// its own cluster, and its status reports a fault if one names another.
//
// Two cases are resolved without an administrator. The members of a cluster that was
// declared lost yield to the one recovered out of it (superseded.go). If a backup is restored
// on several machines, all but one yield before they serve (restored.go).
// Package incarnation handles copies of a single member.
package splitbrain

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// How another cluster is related to this one; see admin.OtherCluster.
const (
	inJoin          = "join"
	atMemberAddress = "member"
	formerMember    = "former"
	stoppedMember   = "superseded"
	corruptMember   = "corrupt"
	copiedMember    = "copy"
	inSnapshot      = "snapshot"
)

const (
	probeTimeout = 2 * time.Second
	// probeInterval applies while a member is silent. Otherwise it doubles up to
	// maxProbeInterval.
	probeInterval    = time.Second
	maxProbeInterval = 8 * time.Second
)

// Config has what a Detector needs.
type Config struct {
	Dir          *datadir.Dir
	Settings     *live.Settings
	Listeners    *listen.Set
	Incarnations *incarnation.Table
	Members      *membership.Service
	Yield        func()      // restarts the member, which then finds datadir.SupersededNote
	Fail         func(error) // stops the member
	Logger       *slog.Logger
}

// Detector is one member's search for other clusters. It is safe for concurrent use.
type Detector struct {
	cluster.View
	config Config
	others otherClusters
	defers atomic.Bool // this member is undecided, and waits for a sibling
}

// New returns a detector that has found nothing yet.
func New(v cluster.View, c Config) *Detector {
	return &Detector{View: v, config: c, others: otherClusters{running: map[string]*admin.OtherCluster{}, callers: map[uint64]otherCaller{}}}
}

// List returns the other clusters, for the status.
func (d *Detector) List() []*admin.OtherCluster { return d.others.list() }

// Running counts those of List that may accept writes.
func (d *Detector) Running() int {
	refusesWrites := func(o *admin.OtherCluster) bool { return o.Relation == stoppedMember || o.Relation == corruptMember }
	return len(slices.DeleteFunc(d.List(), refusesWrites))
}

// NoteCopy records a caller that has this cluster's ID but was never in it. It reports
// whether that is news.
func (d *Detector) NoteCopy(member uint64, address string) bool {
	caller := &admin.OtherCluster{Address: address, ClusterId: d.ClusterID, MemberId: member, Relation: copiedMember}
	return d.others.noteCaller(caller, maxProbeInterval)
}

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

// Run probes the addresses where another cluster would matter.
func (d *Detector) Run(ctx context.Context, authority *pki.Authority) error {
	recovered, err := d.config.Dir.ReadRecovery()
	if err != nil {
		return err
	}
	p := &prober{Detector: d, authority: authority, former: recovered.Addresses, seen: map[string]bool{}}
	pause := backoff.Delay{Min: probeInterval, Max: maxProbeInterval}
	for {
		config := d.config.Settings.Current()
		addresses, silent := p.addresses(ctx)
		d.others.retain(addresses)
		var probes sync.WaitGroup
		for address, relation := range addresses {
			probes.Go(func() { p.probe(ctx, address, relation) })
		}
		probes.Wait()
		if silent {
			pause.Reset()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-config.Replaced():
		case <-time.After(pause.Next()):
		}
	}
}

// prober is the state of Run.
type prober struct {
	*Detector
	authority *pki.Authority
	former    []string        // addresses from before a recovery
	seen      map[string]bool // addresses that members have had since the start
	strange   sync.Map        // by address, the sighting of the last probe
	yielding  sync.Once
}

// addresses returns addresses and their relation to this cluster, and whether a member is
// silent. It omits those at which members respond.
func (p *prober) addresses(ctx context.Context) (addresses map[string]string, silent bool) {
	addresses = map[string]string{}
	members := p.Node.Members()
	responds := func(m raft.Member) bool {
		return m.ID == p.Self || p.config.Incarnations.HeardWithin(m.ID, 2*incarnation.Interval)
	}
	for _, m := range members {
		p.seen[m.Address], silent = true, silent || !responds(m)
		if record, _ := p.Machine.Member(m.ID); len(record.PeerURLs) > 0 {
			p.seen[strings.TrimPrefix(record.PeerURLs[0], "https://")] = true
		}
	}
	for _, address := range p.siblingAddresses(ctx) {
		addresses[address] = inSnapshot
	}
	earlier := p.former
	if silent { // it may have taken the address of another one
		earlier = slices.AppendSeq(slices.Clone(earlier), maps.Keys(p.seen))
	}
	for _, address := range earlier {
		addresses[address] = formerMember
	}
	join, _ := credential.JoinAddresses(p.config.Settings.Config()) // a member that has run needs none
	join = slices.DeleteFunc(slices.Clone(join), func(address string) bool {
		return slices.ContainsFunc(members, func(m raft.Member) bool { return m.Address == address })
	})
	for _, address := range listen.ResolveAll(ctx, join, net.DefaultResolver.LookupHost) {
		addresses[address] = inJoin
	}
	for _, m := range members {
		addresses[m.Address] = atMemberAddress
		if responds(m) {
			delete(addresses, m.Address)
		}
	}
	maps.DeleteFunc(addresses, func(address, _ string) bool {
		return address == p.config.Listeners.PeerAddress() || isDisplaced(address)
	})
	return addresses, silent
}

// isDisplaced reports whether an address is that of a member which has none.
func isDisplaced(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err != nil || strings.HasSuffix(host, ".invalid")
}

// probe finds out which cluster runs at an address.
func (p *prober) probe(ctx context.Context, address, relation string) {
	attempt, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	cluster, member, _ := adminserver.Probe(attempt, address) // zeros if nobody responds
	isMember := slices.Contains(p.MemberIDs(), member)
	switch {
	case cluster == p.ClusterID && p.servesAsCopy(attempt, member, address):
		relation = copiedMember
	case cluster == 0, cluster == p.ClusterID:
		relation = ""
	case isMember, p.Machine.Removed(member):
		relation = formerMember
	case relation == inSnapshot, relation == formerMember && slices.Contains(p.siblingAddresses(attempt), address):
		relation = inSnapshot
		if !p.rivalsRestore(attempt, member, address) {
			relation = ""
		}
	case relation == formerMember: // the address has a new use
		relation = ""
	}
	if relation == "" {
		p.others.set(address, nil)
		return
	}
	if (relation == formerMember && !isMember || relation == inSnapshot) && p.isCorrupt(attempt, address) {
		p.others.set(address, &admin.OtherCluster{Address: address, ClusterId: cluster, MemberId: member, Relation: corruptMember})
		return
	}
	if p.others.set(address, &admin.OtherCluster{Address: address, ClusterId: cluster, MemberId: member, Relation: relation}) {
		p.config.Logger.Error("a second cluster runs where this one is expected; see cleatctl status", "address", address, "cluster", hexid.Padded(cluster))
	}
	if relation == formerMember && isMember && p.wasRecovered(ctx, p.authority, member, address) {
		p.yielding.Do(func() { p.yieldToRecovery(cluster, member, address) })
	}
}

// servesAsCopy reports whether the process at an address has this cluster's ID and a
// leader, but is none that this member has heard from, or is a removed member. That must
// hold for some time, because one that has just started is unknown too, and one that was
// just removed has yet to exit.
func (p *prober) servesAsCopy(ctx context.Context, member uint64, address string) bool {
	before, _ := p.strange.LoadAndDelete(address)
	if p.Machine.Removed(member) { // its certificate is refused, so it cannot be asked
		return p.staysStrange(address, member, before)
	}
	s := new(admin.StatusResponse)
	if p.Peers == nil || p.Peers.Invoke(ctx, 0, address, admin.Peer_Status_FullMethodName, new(admin.StatusRequest), s) != nil {
		return false
	}
	known := s.Incarnation == p.config.Incarnations.ID() ||
		slices.ContainsFunc(p.config.Incarnations.Of(member), func(i *admin.Incarnation) bool { return i.Id == s.Incarnation })
	if known || s.Incarnation == 0 || s.Raft.GetLeader() == 0 || p.Node.Status().Leader == 0 {
		return false
	}
	return p.staysStrange(address, s.Incarnation, before)
}

// sighting is an unknown incarnation or a removed member that consecutive probes have found.
type sighting struct {
	id    uint64
	since time.Time
}

// staysStrange records a sighting, and reports whether it has lasted for probeInterval.
// Counting probes is not enough, because a reload starts the next one at once.
func (p *prober) staysStrange(address string, id uint64, before any) bool {
	s, ok := before.(sighting)
	if !ok || s.id != id {
		s = sighting{id, time.Now()}
	}
	p.strange.Store(address, s)
	return time.Since(s.since) >= probeInterval
}
