// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// A probe is a TLS handshake with a peer address. The certificate there names a cluster and a
// member. The probe does not verify it, because another cluster may have another CA. What a probe
// finds therefore only goes into the status. Before a member yields to a recovered cluster, it
// authenticates that cluster; see wasRecovered.

// Run probes the addresses where another cluster would matter, in rounds, until ctx is done.
func (d *Detector) Run(ctx context.Context, authority *pki.Authority) error {
	recovery, err := d.config.Dir.ReadRecovery()
	if err != nil {
		return err
	}
	p := &prober{
		Detector:       d,
		authority:      authority,
		beforeRecovery: recovery.Addresses,
		seen:           map[string]bool{},
	}
	delay := backoff.Delay{Min: probeInterval, Max: maxProbeInterval}
	for {
		config := d.config.Settings.Current()
		relations, anySilent := p.addresses(ctx)
		d.others.retain(relations)
		var probes sync.WaitGroup
		for address, relation := range relations {
			probes.Go(func() { p.probe(ctx, address, relation) })
		}
		probes.Wait()

		if anySilent { // it may be in the course of a recovery
			delay.Reset()
		}
		nextRound := time.After(delay.Next())
		select {
		case <-ctx.Done():
			return nil
		case <-config.Replaced():
		case <-nextRound:
		}
	}
}

// prober is the state of Run.
type prober struct {
	*Detector
	authority      *pki.Authority
	beforeRecovery []string        // the addresses of the members before this one was recovered
	seen           map[string]bool // the addresses that members have had since Run began; only Run uses it

	sightings sync.Map  // from an address to its sighting; see servesAsCopy
	yielding  sync.Once // several probes may find a recovered member
}

// addresses returns the addresses for one round of probes. Each has the relation that another
// cluster there would presumably have. If an address is probed for several reasons, the later one
// in this function counts. anySilent reports whether some member is silent.
func (p *prober) addresses(ctx context.Context) (relations map[string]string, anySilent bool) {
	members := p.Node.Members()
	p.rememberAddresses(members)
	anySilent = slices.ContainsFunc(members, p.isSilent)

	relations = map[string]string{}
	for _, address := range p.siblingAddresses(ctx) {
		relations[address] = inSnapshot
	}
	for _, address := range p.beforeRecovery {
		relations[address] = formerMember
	}
	if anySilent { // the silent member may run at an address that another one had
		for address := range p.seen {
			relations[address] = formerMember
		}
	}
	for _, address := range resolve(ctx, p.joinAddressesExcept(members)...) {
		relations[address] = inJoin
	}
	for _, m := range members {
		if p.isSilent(m) {
			relations[m.Address] = atMemberAddress
		} else {
			delete(relations, m.Address)
		}
	}
	maps.DeleteFunc(relations, func(address, _ string) bool {
		return address == p.config.Listeners.PeerAddress() || isDisplaced(address)
	})
	return relations, anySilent
}

// rememberAddresses adds to p.seen both the address that raft uses for each member, and the one in
// its replicated record.
func (p *prober) rememberAddresses(members []raft.Member) {
	for _, m := range members {
		p.seen[m.Address] = true
		record, _ := p.Machine.Member(m.ID) // a member without a record has no URLs
		if len(record.PeerURLs) > 0 {
			p.seen[strings.TrimPrefix(record.PeerURLs[0], "https://")] = true
		}
	}
}

// isSilent reports whether m is another member that has missed two exchanges of incarnations.
func (p *prober) isSilent(m raft.Member) bool {
	return m.ID != p.Self && !p.config.Incarnations.HeardWithin(m.ID, 2*ExchangeInterval)
}

// joinAddressesExcept returns the addresses in the setting join that none of the members has.
func (p *prober) joinAddressesExcept(members []raft.Member) (addresses []string) {
	for _, address := range p.joinAddresses() {
		hasAddress := func(m raft.Member) bool { return m.Address == address }
		if !slices.ContainsFunc(members, hasAddress) {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// claim is what the certificate at an address says.
type claim struct {
	address  string
	cluster  uint64 // zero if nobody responds, or the machine is in no cluster
	member   uint64
	isMember bool // this cluster's configuration has that member ID
}

// probe finds out which cluster runs at an address, and records the result. If it finds a member
// that was recovered out of this cluster, this member yields.
func (p *prober) probe(ctx context.Context, address, presumed string) {
	attempt, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c := claim{address: address}
	c.cluster, c.member, _ = adminserver.Probe(attempt, address) // a failure gives zeros
	c.isMember = slices.Contains(p.MemberIDs(), c.member)

	relation := p.relate(attempt, c, presumed)
	if relation == unrelated {
		p.others.forget(address)
		return
	}
	found := &admin.OtherCluster{Address: address, ClusterId: c.cluster, MemberId: c.member, Relation: relation}

	// A member that waits for its repair still shows the certificate of the cluster from before
	// this one's recovery or restore. It serves nothing, so it is no second cluster.
	mayBeLeftBehind := (relation == formerMember && !c.isMember) || relation == inSnapshot
	if mayBeLeftBehind && p.isCorrupt(attempt, address) {
		found.Relation = corruptMember
		p.others.noteProbed(found)
		return
	}

	isNew := p.others.noteProbed(found)
	if isNew {
		p.config.Logger.Error("a second cluster runs where this one is expected; see cleatctl status",
			"address", address, "cluster", hexid.Padded(c.cluster))
	}

	claimsRecovery := relation == formerMember && c.isMember
	if !claimsRecovery {
		return
	}
	recovered := p.wasRecovered(ctx, p.authority, c.member, address)
	if recovered {
		p.yielding.Do(func() { p.yieldToRecovery(c.cluster, c.member, address) })
	}
}

// relate decides how the machine that makes a claim is related to this cluster. presumed is the
// relation that follows from its address alone.
func (p *prober) relate(ctx context.Context, c claim, presumed string) string {
	if c.cluster == p.ClusterID {
		isCopy := p.servesAsCopy(ctx, c.member, c.address)
		if isCopy {
			return copiedMember
		}
		return unrelated
	}
	if c.cluster == 0 {
		return unrelated
	}

	// Member IDs are random, and a recovery changes the cluster ID but not the member's. So if
	// another cluster has an ID that this one knows, a recovery has divided the two.
	if c.isMember || p.Machine.Removed(c.member) {
		return formerMember
	}

	// The member is a stranger, so only its address can relate it to this cluster. In addresses,
	// formerMember may have replaced inSnapshot.
	atSiblingAddress := presumed == inSnapshot
	if presumed == formerMember {
		atSiblingAddress = slices.Contains(p.siblingAddresses(ctx), c.address)
	}
	if atSiblingAddress {
		if p.rivalsRestore(ctx, c.member, c.address) {
			return inSnapshot
		}
		return unrelated
	}
	if presumed == formerMember { // no member has the address any more, and it has a new use
		return unrelated
	}
	return presumed
}
