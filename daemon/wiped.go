// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/internal/backoff"
)

// A machine that has lost its data directory looks like a new one, and founds an empty cluster
// at its old address. Clients on the socket, and those that trust cert-file, cannot tell the
// difference. The old cluster can: its leader, or a candidate, keeps opening raft streams to
// that address, and refuses the certificate there. All released versions do so.
//
// A founder that sees such a dial restarts in the state lifecycle.Wiped. It deletes nothing,
// so the writes that it has accepted move to kept/ at a join. The state does not expire,
// because the dials also stop when the old cluster is down.
//
// The dialer aborts the handshake before it shows a certificate, and the founder has lost the
// CA that could verify one. So anybody can fake the dial, and an established member ignores it.
// A member is established if
//
//   - it was in use at its start, as after a restore,
//   - an administrator has recovered it, which is the decision to keep the new cluster,
//   - another member has joined it, or
//   - it is in use, and has run for longer than foundingPeriod.

const (
	// foundingPeriod allows for members that boot later after a power loss, and for cached DNS
	// records. Without it, the first write of a client would establish a wiped machine.
	foundingPeriod = 10 * time.Minute

	// maxListening bounds the delay of a start that has a long election timeout.
	maxListening = 3 * time.Second
)

// errWiped aborts the start of a member that has just written datadir.WipedNote.
var errWiped = errors.New("another cluster expects its member at this address")

const wipedAdvice = "to join that cluster, run cleatctl member remove for the lost member and cleatctl invite there, " +
	"and the printed command here; if it is lost, stop its members and run cleatd restore; " +
	"to serve a new cluster here instead, run cleatctl recover --force-new-cluster"

// noteStrayDial is called when a member of another cluster has dialed this one.
func (m *member) noteStrayDial(remote string) {
	select {
	case m.strayDials <- remote:
	default: // one is enough
	}
}

// checkStrayDials delays the start of a founder that is not established for as long as a
// running cluster needs to dial it, so that no client gets a response before. It returns
// errWiped if one does. Otherwise it leaves a task that waits for later dials.
func (m *member) checkStrayDials(ctx, run context.Context) error {
	if m.state == lifecycle.Wiped {
		m.log.Error("this member serves no data", "cause", m.facts.Wiped, "advice", wipedAdvice)
	}
	exposed, err := m.mayBeWiped(ctx)
	if !exposed {
		m.admitsDiscovery.Store(true)
		return err
	}
	if !m.faults.skipListening {
		// A leader dials twice per election timeout, and a candidate at least once in two.
		if err := backoff.Sleep(ctx, min(2*m.config().ElectionTimeout, maxListening)); err != nil {
			return err
		}
	}
	select {
	case remote := <-m.strayDials:
		if !m.hasPeers(m.node) {
			return cmp.Or(m.noteWiped(remote), errWiped)
		}
	default:
		m.supervise(run, "check for a former cluster", m.awaitStrayDial)
	}
	m.admitsDiscovery.Store(true)
	return nil
}

// mayBeWiped reports whether a starting member is not established, and has an address at which
// another cluster can expect a member. Nobody expects one at a port that the kernel chooses.
func (m *member) mayBeWiped(ctx context.Context) (bool, error) {
	_, port, _ := net.SplitHostPort(m.config().PeerAddress(m.advertisedWith(m.config()))) // m.peers is nil without one
	if m.peers == nil || port == "0" || !m.handover().isUnused(ctx) {
		return false, nil
	}
	_, recovered, err := m.dir.ReadNote(datadir.RecoveredNote)
	return !recovered && err == nil, err
}

// awaitStrayDial restarts the member as a wiped one, or returns once it is established.
func (m *member) awaitStrayDial(ctx context.Context) error {
	began := time.Now()
	for {
		changed := m.machine.MembersChanged()
		if m.hasPeers(m.node) || len(m.machine.Members()) > 1 {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case remote := <-m.strayDials:
			young := time.Since(began) < cmp.Or(m.faults.foundingPeriod, foundingPeriod)
			if m.hasPeers(m.node) || !young && !m.handover().isUnused(ctx) {
				return nil
			}
			if m.lockOwner() == nil { // otherwise a join is in flight; if that fails, the next dial counts
				defer m.joinLock.Unlock()
				return m.restartAsWiped(remote)
			}
		}
	}
}

func (m *member) restartAsWiped(remote string) error {
	if err := m.noteWiped(remote); err != nil {
		return err
	}
	m.requestRestart(restart{"yielding to another cluster", func() error { return nil }})
	return nil
}

func (m *member) noteWiped(remote string) error {
	host, _, _ := net.SplitHostPort(remote) // the port is not that of its listener
	return m.dir.WriteNote(datadir.WipedNote, fmt.Sprintf(
		"this machine has founded a new cluster, but a member of another one at %s expects its peer at %s, "+
			"so the machine has probably lost its data, and serves none", host, m.listeners.PeerAddress()))
}

// refuseIfWiped returns the response of a wiped member to a request for data or an invitation.
func (m *member) refuseIfWiped() error {
	if !m.state.Withholds() {
		return nil
	}
	return status.Errorf(codes.Unavailable, "cleat: %s: %s", m.facts.Wiped, wipedAdvice)
}

// proposeUnlessWiped keeps cleatctl follow from loading, and then fencing, its source for a
// member that serves nothing.
func (m *member) proposeUnlessWiped(ctx context.Context, command []byte) ([]byte, error) {
	if err := m.refuseIfWiped(); err != nil {
		return nil, err
	}
	return m.view.Node.Propose(ctx, command)
}

// recoverRunning also accepts a wiped member, although its cluster of one has a quorum.
func (m *member) recoverRunning(ctx context.Context, r *admin.RecoverRequest) (*admin.RecoverResponse, error) {
	if m.state != lifecycle.Wiped || !r.ForceNewCluster {
		return m.handover().recoverRunning(ctx, r, m.repairs.IsCorrupt)
	}
	if err := m.lockOwner(); err != nil {
		return nil, err
	}
	defer m.joinLock.Unlock()
	reply := &admin.RecoverResponse{MemberId: m.view.Self, Revision: m.view.Store.Revision()}
	if !m.requestRestart(restart{recovering, m.recoverBeforeRestart}) {
		return nil, errRestarting
	}
	return reply, nil
}

// wipeNotices reports a wiped member, and settings with which a new machine would pose as the
// cluster: once the lost member is removed, nobody dials its address.
func (m *member) wipeNotices() []*admin.Notice {
	if m.state == lifecycle.Wiped {
		return []*admin.Notice{{Check: "cluster", Fault: true, What: m.facts.Wiped, Advice: wipedAdvice}}
	}
	if m.config().CertFile == "" || len(m.view.Node.Members()) < 2 {
		return nil
	}
	join, err := credential.JoinAddresses(m.config())
	if len(join) > 0 || err != nil { // a new machine does not start with a bad credential
		return nil
	}
	return []*admin.Notice{{
		Check: "join",
		What: "cert-file is set and join is not, so a new or reinstalled machine with these settings " +
			"would serve an empty cluster that clients take for this one",
		Advice: "set join to the peer addresses of the members, and reload cleatd",
	}}
}
