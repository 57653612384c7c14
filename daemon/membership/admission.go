// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// Admission decides who becomes a member. It is safe for concurrent use.
type Admission struct {
	*Service
	authority *pki.Authority
}

// NewAdmission returns the admission of a member whose certificates are open.
func NewAdmission(s *Service, authority *pki.Authority) *Admission {
	return &Admission{Service: s, authority: authority}
}

// rename is the advice for a machine whose name is taken.
const rename = "change the setting name on this machine and restart its cleatd"

// Check refuses a machine that has a valid token but cannot become a
// member.
func (a *Admission) Check(ctx context.Context, r *admin.AdmitRequest, info pki.TokenInfo) error {
	if err := a.Node.AwaitReadIndex(ctx); err != nil {
		return status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	}
	if err := a.checkFormat(r.Format); err != nil {
		return err
	}
	for _, m := range a.Machine.Members() {
		// A member that joined with the same token may be this machine, which has
		// not received the response and retries.
		if m.Name == r.Name && m.ID != info.Member && !slices.Contains(info.Joined, m.ID) {
			holder := reason.Holder{ID: hexid.Padded(m.ID), Name: m.Name}
			return reason.NameTakenError(holder, fmt.Sprintf(
				"member %s already has the name %q: %s, or remove that member first", holder.ID, holder.Name, rename))
		}
	}
	// The alarm may be disarmed before the machine has caught up and could see it.
	if err := a.voidReceiptsIfCorrupt(ctx); err != nil {
		return status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	}
	return nil
}

// Arrive adds a member that was admitted. It first checks that this member can
// connect to the new one.
func (a *Admission) Arrive(ctx context.Context, r *admin.ArriveRequest) (*admin.ArriveResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	address, err := cluster.PeerHost(r.PeerUrls)
	if err != nil {
		return nil, err
	}
	if err := a.Node.AwaitReadIndex(ctx); err != nil {
		return nil, status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	}
	if a.Machine.Removed(id) && WasExchanged(a.Machine, id) { // a refusal would stop it before it has learned that
		return nil, status.Errorf(codes.Unavailable, "member %s was exchanged", hexid.Padded(id))
	}
	if a.Machine.Removed(id) {
		return nil, status.Errorf(codes.PermissionDenied, "member %s was removed from the cluster: "+
			"stop it, and run cleatd join with the arguments that cleatctl invite prints",
			hexid.Padded(id))
	}
	if err := a.CheckAdmitted(ctx, id); err != nil {
		return nil, err
	}
	if err := a.checkFormat(r.Format); err != nil { // it may have changed since the admission
		return nil, err
	}
	conn, err := a.Peers.Dial(ctx, id, address)
	if err != nil {
		return nil, status.Errorf(codes.FailedPrecondition,
			"cannot connect to member %s at %s: %v; correct its advertise setting, or open the port in the firewall",
			hexid.Padded(id), address, err)
	}
	_ = conn.Close() // nothing was sent
	m := state.Member{
		ID:         id,
		Name:       r.Name,
		PeerURLs:   r.PeerUrls,
		ClientURLs: r.ClientUrls,
		Learner:    r.Learner,
		Format:     r.Format,
	}
	if _, err := cluster.Committed(a.Node.Propose(ctx, a.claimCommand(m))); err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "member %s: %v", hexid.Padded(id), err)
	}
	// A member may change its address before it knows any member but this one.
	update := a.Node.AddLearner
	current, listed := cluster.FindMember(a.Node.Members(), id)
	if listed {
		update = a.Node.SetAddress
	} else if record, known := a.Machine.Member(id); !known || record.Leaving {
		// A member that restarts during its removal does not find itself in its configuration.
		return nil, status.Errorf(codes.Unavailable, "member %s is being removed from the cluster", hexid.Padded(id))
	}
	if !listed || current.Address != address {
		if err := update(ctx, id, address); err != nil {
			return nil, status.Errorf(codes.Unavailable, "cannot add member %s: %v", hexid.Padded(id), err)
		}
	}
	return a.listMembers(), nil
}

// CheckAdmitted refuses a member whose certificate this cluster has no record of. A
// cluster on old copies of the disks has the same CA, and must not add it too.
func (a *Admission) CheckAdmitted(ctx context.Context, id uint64) error {
	if a.KnowsMember(id) {
		return nil
	}
	issued, err := a.authority.ListIssued(ctx, func(c pki.IssuedCertificate) bool { return c.Member == id })
	switch {
	case err != nil:
		return status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	case len(issued) == 0:
		return status.Errorf(codes.FailedPrecondition, "this cluster has no record of admitting member %s: "+
			"it runs on old copies of its disks, or the admission has expired", hexid.Padded(id))
	}
	return nil
}

// listMembers returns the members to which a new one can connect.
func (a *Admission) listMembers() *admin.ArriveResponse {
	response := new(admin.ArriveResponse)
	for _, m := range a.Machine.Members() {
		response.Members = append(response.Members, &admin.Member{
			Id: m.ID, Name: m.Name, PeerUrls: m.PeerURLs, ClientUrls: m.ClientURLs, Learner: m.Learner,
		})
	}
	return response
}

// CheckDiscovery decides whether a machine with the cluster token may join. If a member
// of its name has lost its data with its machine, the new one replaces it.
func (a *Admission) CheckDiscovery(ctx context.Context, r *admin.DiscoverRequest) error {
	// The response must arrive before the machine gives up, or it takes this member for unreachable.
	read, cancel := context.WithTimeout(ctx, adminserver.DiscoveryTimeout/2)
	defer cancel()
	if err := a.Node.AwaitReadIndex(read); err != nil {
		return reason.Error(codes.Unavailable, reason.NoQuorum, "the cluster cannot add a member now: "+err.Error())
	}
	if err := a.checkFormat(r.Format); err != nil {
		return err
	}
	for _, m := range a.Machine.Members() {
		if m.Name != r.Name || m.Unstarted {
			continue
		}
		if err := a.removeLost(ctx, m, r.Namesake); err != nil {
			return err
		}
	}
	return a.Check(ctx, &admin.AdmitRequest{Name: r.Name, Format: r.Format}, pki.TokenInfo{Role: pki.RoleMember})
}

// LostAfter is how many election timeouts a member must have been silent before a machine
// at another address or a standby replaces it. A restart is shorter.
const LostAfter = 30

// removeLost removes a member that no longer runs. A namesake is a machine that has seen
// the member run, and so is another one.
func (a *Admission) removeLost(ctx context.Context, m state.Member, namesake bool) error {
	address, _ := cluster.PeerHost(m.PeerURLs) // none if another member has displaced it
	if s, listed := cluster.FindMember(a.Node.Members(), m.ID); listed && address != "" {
		address = s.Address // it may have announced a new one
	}
	if m.ID == a.Self || address != "" && a.reachableAt(ctx, m.ID, address) {
		return status.Errorf(codes.AlreadyExists, "member %s runs at %s and has the name %q: "+rename,
			hexid.Padded(m.ID), address, m.Name)
	}
	if namesake {
		return status.Errorf(codes.AlreadyExists, "member %[1]s has the name %[2]q, and ran when this machine asked before: "+
			rename+", or run cleatctl member remove %[1]s if this machine replaces it", hexid.Padded(m.ID), m.Name)
	}
	wait := LostAfter*a.Settings.Config().ElectionTimeout - a.Incarnations.Silence(m.ID)
	if wait > 0 && (address == "" || !newcomerAt(ctx, address)) {
		return status.Errorf(codes.Unavailable, "member %s has the name %q and may be restarting; "+
			"this machine replaces it if it stays away for another %v",
			hexid.Padded(m.ID), m.Name, wait.Round(time.Second))
	}
	a.Logger.Warn("removing a member that a new machine with its name replaces",
		"member", hexid.Padded(m.ID), "name", m.Name)
	if err := a.Remove(ctx, m.ID); err != nil {
		return status.Errorf(codes.Unavailable, "cannot remove member %s, which the machine replaces: %v",
			hexid.Padded(m.ID), err)
	}
	return nil
}

// newcomerAt reports whether a machine that is in no cluster listens at address.
func newcomerAt(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, cluster.StatusTimeout)
	defer cancel()
	id, _, err := adminserver.Probe(ctx, address)
	return err == nil && id == 0
}
