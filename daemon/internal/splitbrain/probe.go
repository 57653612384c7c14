// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"context"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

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
