// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

// openPeers starts the peer listener and lets this member call others.
func (d *Daemon) openPeers() {
	d.adminServer = d.newAdminServer()
	if d.peers == nil {
		return
	}
	join := adminserver.NewJoinServer(d.pki, d.checkAdmission, adminserver.Discovery{
		Token: func() (pki.ClusterToken, error) { return credential.ClusterToken(d.config()) }, Check: d.checkDiscovery,
	}, d.log)
	listeners := make([]net.Listener, 0, len(d.listeners.Named(listen.Peer)))
	for _, l := range d.listeners.Named(listen.Peer) {
		listeners = append(listeners, l.Borrow())
	}
	d.peers.Start(d.pki, peer.Services{
		HandleCall:          d.node.HandleCall,
		HandleCheckpoint:    d.node.ReceiveCheckpoint,
		RegisterMember:      func(r grpc.ServiceRegistrar) { admin.RegisterPeerServer(r, peerServer{Daemon: d}) },
		RegisterJoin:        join.Register,
		OnRefusedConnection: d.auditRefused(listen.Peer),
		OnRemoved:           func() { d.onRemoved(nil) },
		Supersedes:          d.supersedes,
	}, listeners...)
}

// checkAdmission refuses a machine that has a valid token but cannot become a
// member.
func (d *Daemon) checkAdmission(ctx context.Context, r *admin.AdmitRequest, info pki.TokenInfo) error {
	if err := d.node.AwaitReadIndex(ctx); err != nil {
		return status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	}
	if err := d.checkFormat(r.Format); err != nil {
		return err
	}
	for _, m := range d.machine.Members() {
		// A member that joined with the same token may be this machine, which has
		// not received the answer and retries.
		if m.Name == r.Name && m.ID != info.Member && !slices.Contains(info.Joined, m.ID) {
			return status.Errorf(codes.AlreadyExists,
				"member %[2]s already has the name %[1]q: choose another with --name, or remove that member first", r.Name, hexid.Padded(m.ID))
		}
	}
	limited := info.Role == pki.RoleLearner && d.machine.Format() < state.LearnersFormat
	if others := d.otherLearners(info.Member); limited && len(others) >= state.MaxLearners {
		return errTooManyLearners(codes.FailedPrecondition, others)
	}
	return nil
}

// otherLearners returns the permanent learners except id. This early check
// spares a machine the join; the state checks again when the member is added.
func (d *Daemon) otherLearners(id uint64) []string {
	var found []string
	for _, m := range d.machine.Members() {
		if m.Learner && m.ID != id {
			found = append(found, hexid.Padded(m.ID))
		}
	}
	return found
}

func errTooManyLearners(code codes.Code, others []string) error {
	return status.Errorf(code, "the cluster allows only %d learner until all members are upgraded, and has %s: "+
		"upgrade them, promote or remove that member, or invite this machine without --learner",
		state.MaxLearners, strings.Join(others, ", "))
}

// peerServer serves the other members.
type peerServer struct {
	admin.UnimplementedPeerServer
	*Daemon
}

// Arrive adds a member that was admitted. It first checks that this member can
// connect to the new one.
func (s peerServer) Arrive(ctx context.Context, r *admin.ArriveRequest) (*admin.ArriveResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	address, err := cluster.PeerHost(r.PeerUrls)
	if err != nil {
		return nil, err
	}
	if err := s.node.AwaitReadIndex(ctx); err != nil {
		return nil, status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	}
	if s.machine.Removed(id) {
		return nil, status.Errorf(codes.PermissionDenied, "member %s was removed from the cluster: empty its data directory, and join with a new token", hexid.Padded(id))
	}
	if err := s.checkAdmitted(ctx, id); err != nil {
		return nil, err
	}
	if err := s.checkFormat(r.Format); err != nil { // it may have changed since the admission
		return nil, err
	}
	conn, err := s.peers.Dial(ctx, id, address)
	if err != nil {
		return nil, status.Errorf(codes.FailedPrecondition,
			"cannot connect to member %s at %s: %v; correct its advertise setting, or open the port in the firewall", hexid.Padded(id), address, err)
	}
	_ = conn.Close() // nothing was sent
	m := state.Member{ID: id, Name: r.Name, PeerURLs: r.PeerUrls, ClientURLs: r.ClientUrls, Learner: r.Learner, Format: r.Format}
	_, err = cluster.Committed(s.node.Propose(ctx, s.claimCommand(m)))
	switch {
	case errors.Is(err, state.ErrTooManyLearners):
		return nil, errTooManyLearners(codes.ResourceExhausted, s.otherLearners(id))
	case err != nil:
		return nil, status.Errorf(codes.FailedPrecondition, "member %s: %v", hexid.Padded(id), err)
	}
	// A member may change its address before it knows any member but this one.
	update := s.node.AddLearner
	current, listed := cluster.FindMember(s.node.Members(), id)
	if listed {
		update = s.node.SetAddress
	} else if record, known := s.machine.Member(id); !known || record.Leaving {
		// A member that restarts during its removal does not find itself in its configuration.
		return nil, status.Errorf(codes.Unavailable, "member %s is being removed from the cluster", hexid.Padded(id))
	}
	if !listed || current.Address != address {
		if err := update(ctx, id, address); err != nil {
			return nil, status.Errorf(codes.Unavailable, "cannot add member %s: %v", hexid.Padded(id), err)
		}
	}
	return s.listMembers(), nil
}

// checkAdmitted refuses a member whose certificate this cluster has no record of. A
// cluster on old copies of the disks has the same CA, and must not add it too.
func (d *Daemon) checkAdmitted(ctx context.Context, id uint64) error {
	if d.knowsMember(id) {
		return nil
	}
	issued, err := d.pki.ListIssued(ctx, func(c pki.IssuedCertificate) bool { return c.Member == id })
	switch {
	case err != nil:
		return status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	case len(issued) == 0:
		return status.Errorf(codes.FailedPrecondition, "this cluster has no record of admitting member %s: it runs on old copies of its disks, or the admission has expired", hexid.Padded(id))
	}
	return nil
}

// Dismiss informs this member that the cluster has removed it.
func (s peerServer) Dismiss(ctx context.Context, r *admin.DismissRequest) (*admin.DismissResponse, error) {
	from, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if now := s.node.Status(); now.Leader != from || now.Replaying {
		r.Receipt = nil // this member may have another history
	}
	s.onRemoved(r.Receipt)
	return new(admin.DismissResponse), nil
}

// listMembers returns the members to which a new one can connect.
func (d *Daemon) listMembers() *admin.ArriveResponse {
	reply := new(admin.ArriveResponse)
	for _, m := range d.machine.Members() {
		reply.Members = append(reply.Members, &admin.Member{
			Id: m.ID, Name: m.Name, PeerUrls: m.PeerURLs, ClientUrls: m.ClientURLs, Learner: m.Learner,
		})
	}
	return reply
}

// otherAddresses returns the peer addresses of the members except this one.
func (d *Daemon) otherAddresses() []string {
	var addresses []string
	for _, m := range d.machine.Members() {
		if address, err := cluster.PeerHost(m.PeerURLs); err == nil && m.ID != d.dir.MemberID() {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// onRemoved stops this member after the cluster has removed it. It may be called
// more than once. The call that removed the member is answered first. Without a
// receipt from its leader, it uses the one that it has applied, if any.
func (d *Daemon) onRemoved(receipt []byte) {
	if d.faults.ignoreRemoval {
		return
	}
	if !d.wasRemoved.Swap(true) {
		if receipt == nil {
			receipt = d.receiptOf(d.dir.MemberID())
		}
		if err := d.dir.NoteRemoval(datadir.Removal{Addresses: d.otherAddresses(), Receipt: receipt}); err != nil {
			d.log.Warn("cannot record that this member was removed; it asks the others again at the next start", "cause", err)
		}
	}
	go d.stopAfterRemoval()
}

func (d *Daemon) stopAfterRemoval() {
	defer time.AfterFunc(2*d.config().ElectionTimeout, d.endRemovals).Stop() // no leader answers them any more
	d.removalCalls.Lock()
	defer d.removalCalls.Unlock()
	d.fail(d.dir.RemovedError())
}

// clusterKeyTimeout bounds the request for a cluster key to one member.
const clusterKeyTimeout = 5 * time.Second

// memberIDs returns the IDs of all members in raft's configuration.
func (d *Daemon) memberIDs() []uint64 {
	var ids []uint64
	for _, m := range d.node.Members() {
		ids = append(ids, m.ID)
	}
	return ids
}

// fetchKey requests a cluster key from the other members, one after the other.
func (d *Daemon) fetchKey(ctx context.Context, r pki.ClusterKeyRequest) ([]byte, error) {
	if d.peers == nil {
		return nil, errors.New("this member has no peer listener and cannot ask other members")
	}
	var refused []error
	for _, m := range d.node.Members() {
		if m.ID == d.dir.MemberID() {
			continue
		}
		reply := new(admin.ClusterKeyResponse)
		attempt, cancel := context.WithTimeout(ctx, clusterKeyTimeout)
		err := d.peers.Invoke(attempt, m.ID, m.Address, admin.Peer_ClusterKey_FullMethodName, &admin.ClusterKeyRequest{Want: r.Want, Have: r.Have}, reply)
		cancel()
		if err == nil {
			return reply.Sealed, nil
		}
		refused = append(refused, fmt.Errorf("member %s: %s", hexid.Padded(m.ID), status.Convert(err).Message()))
	}
	if len(refused) == 0 {
		return nil, errors.New("there is no other member")
	}
	return nil, errors.Join(refused...)
}

// ClusterKey gives the cluster key to a member. It checks the membership with a
// linearizable read, so that a removed member gets no key.
func (s peerServer) ClusterKey(ctx context.Context, r *admin.ClusterKeyRequest) (*admin.ClusterKeyResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.node.AwaitReadIndex(ctx); err != nil {
		return nil, status.Errorf(codes.Unavailable, "cannot check whether member %s may have the cluster key: %v", hexid.Padded(id), err)
	}
	if _, listed := cluster.FindMember(s.node.Members(), id); !listed || s.machine.Removed(id) {
		s.log.Warn("cluster key requested by a non-member", "member", hexid.Padded(id))
		return nil, status.Errorf(codes.PermissionDenied, "%s is not a member of the cluster", hexid.Padded(id))
	}
	sealed, err := s.pki.ShareClusterKey(ctx, id, pki.ClusterKeyRequest{Want: r.Want, Have: r.Have})
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &admin.ClusterKeyResponse{Sealed: sealed}, nil
}

// Status returns this member's status to another member.
func (s peerServer) Status(_ context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	return s.adminServer.OwnStatus(r.Metrics)
}

// searchAddresses returns where this member or its leader looks for missing members:
// at the present addresses in join.
func (d *Daemon) searchAddresses(ctx context.Context) []string {
	addresses, err := credential.JoinAddresses(d.config())
	if err != nil {
		d.log.Debug("cannot search for the other members at the join addresses", "cause", err)
	}
	return listen.ResolveAll(ctx, addresses, net.DefaultResolver.LookupHost)
}
