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
	"github.com/cleatd/cleat/daemon/internal/handover"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/internal/backoff"
)

// A machine that has lost its data directory looks like a new one, and founds an empty cluster.
// Clients on the socket, and those that trust cert-file, cannot tell the difference. There are
// two signs of the cluster that they mean:
//
//   - Its leader, or a candidate, keeps opening raft streams to the address of the lost member,
//     and refuses the certificate there. All released versions do so. The dials end shortly after
//     the removal of that member; an older leader continues for up to five minutes.
//   - An established member of it responds at an address in the setting join.
//
// A founder that sees either restarts in the state lifecycle.Wiped. It deletes nothing, so the
// writes that it has accepted move to kept/ at a join. The state does not expire, because the
// signs also vanish when the old cluster is down.
//
// The founder lacks the CA that could verify the other side. So anybody can fake a sign, and an
// established member ignores them. A member is established if
//
//   - another member has joined it,
//   - an administrator has recovered it, which is the decision to keep the new cluster, or
//   - it is in use, and its cluster has run for foundingPeriod since the last start at which it
//     was unused. After a restore or an older version, no such start is recorded.

const (
	// foundingPeriod allows for members that boot later after a power loss, and for cached DNS
	// records. Without it, the first write of a client would establish a wiped machine.
	foundingPeriod = 10 * time.Minute

	// maxListening bounds the delay of a start that has a long election timeout.
	maxListening = 3 * time.Second

	// maxJoinProbeInterval is the longest pause between two looks at the addresses in join.
	maxJoinProbeInterval = 4 * time.Second
)

// errWiped aborts the start of a member that has just written datadir.WipedNote.
var errWiped = errors.New("another cluster expects its member at this address")

const wipedAdvice = "to join that cluster, run cleatctl invite there and the printed command here, " +
	"after cleatctl member remove if it still lists a lost member; " +
	"if it is lost, stop cleatd on its members and here, and run cleatd restore; " +
	"to serve a new cluster here instead, run cleatctl recover --force-new-cluster"

// noteStrayDial is called when a member of another cluster has dialed this one.
func (m *member) noteStrayDial(remote string) {
	select {
	case m.strayDials <- remote:
	default: // one is enough
	}
}

// checkFormerCluster looks for the signs before a founder that is not established serves. It
// returns errWiped if there is one. Otherwise it leaves a task that waits for later ones.
func (m *member) checkFormerCluster(ctx, run context.Context) error {
	if m.state == lifecycle.Wiped {
		m.Log.Error("this member serves no data", "cause", m.facts.Wiped, "advice", wipedAdvice)
	}
	if !m.state.Replicates() || m.isEstablished(ctx) {
		m.admitsDiscovery.Store(true)
		return nil
	}
	listened := time.Now()
	if m.owner().IsUnused(ctx) {
		err := m.Dir.WriteNote(datadir.FoundingNote, m.machine.Uptime().String())
		if err != nil && !datadir.IsDiskFull(err) {
			return err
		}
		listened = listened.Add(m.listeningTime())
	}
	sign := m.signInJoin(ctx)
	// After a cancellation, an established member may not have been recognized as one.
	if err := cmp.Or(backoff.Sleep(ctx, time.Until(listened)), ctx.Err()); err != nil {
		return err
	}
	select {
	case remote := <-m.strayDials:
		sign = m.signOfDial(remote)
	default:
	}
	if sign != "" && !m.HasPeers(m.node) {
		return cmp.Or(m.noteWiped(sign), errWiped)
	}
	m.Supervise(run, "check for a former cluster", m.awaitFormerCluster)
	m.admitsDiscovery.Store(true)
	return nil
}

// listeningTime returns how long a running cluster needs to dial this member. A leader dials
// twice per election timeout, and a candidate at least once in two. Nobody expects a member at
// a port that the kernel chooses.
func (m *member) listeningTime() time.Duration {
	_, port, _ := net.SplitHostPort(m.Config().PeerAddress(m.AdvertisedWith(m.Config()))) // m.peers is nil without one
	if m.peers == nil || port == "0" || m.faults.skipListening {
		return 0
	}
	return min(2*m.Config().ElectionTimeout, maxListening)
}

// isEstablished is false for a single member that cannot tell, as while it stops.
func (m *member) isEstablished(ctx context.Context) bool {
	h := m.owner()
	_, recovered, _ := h.Dir.ReadNote(datadir.RecoveredNote) // the detector stops the member if it is unreadable
	if recovered || hasGrown(h) {
		return true
	}
	return !m.isYoung() && !h.IsUnused(ctx) && h.Node.AwaitReadIndex(ctx) == nil && ctx.Err() == nil
}

func hasGrown(h handover.Member) bool { return h.HasPeers(h.Node) || len(h.Machine.Members()) > 1 }

// isYoung measures by the cluster's uptime, which outlasts a restart and needs no clock.
func (m *member) isYoung() bool {
	h := m.owner()
	text, _, _ := h.Dir.ReadNote(datadir.FoundingNote) // an unreadable note counts as none
	unusedAt, err := time.ParseDuration(text)
	return err == nil && max(h.Machine.Uptime()-unusedAt, 0) < cmp.Or(m.faults.foundingPeriod, foundingPeriod)
}

// awaitFormerCluster restarts the member as a wiped one, or returns once it is established.
func (m *member) awaitFormerCluster(ctx context.Context) error {
	pause := backoff.Delay{Min: time.Second, Max: maxJoinProbeInterval}
	for sign := ""; ctx.Err() == nil; {
		changed := m.machine.MembersChanged()
		if m.isEstablished(ctx) {
			return m.Dir.RemoveNote(datadir.FoundingNote) // so that it stays established if the others leave
		}
		if sign != "" && ctx.Err() == nil && m.LockOwner() == nil { // otherwise a join is in flight; if that fails, the next sign counts
			defer m.UnlockOwner()
			return m.restartAsWiped(sign)
		}
		sign = ""
		select {
		case <-ctx.Done():
		case <-changed:
		case remote := <-m.strayDials:
			sign = m.signOfDial(remote)
		case <-time.After(pause.Next()):
			sign = m.signInJoin(ctx)
		}
	}
	return nil
}

func (m *member) signOfDial(remote string) string {
	host, _, _ := net.SplitHostPort(remote) // the port is not that of its listener
	return fmt.Sprintf("a member of another one at %s expects its peer at %s", host, m.Listeners.PeerAddress())
}

// signInJoin returns "" if there is none.
func (m *member) signInJoin(ctx context.Context) string {
	address := m.detector.EstablishedInJoin(ctx)
	if address == "" {
		return ""
	}
	return fmt.Sprintf("another one runs at %s, which the setting join names", address)
}

func (m *member) restartAsWiped(sign string) error {
	if err := m.noteWiped(sign); err != nil {
		return err
	}
	m.RequestRestart(process.Restart{Reason: "yielding to another cluster", Prepare: process.NoChange})
	return nil
}

func (m *member) noteWiped(sign string) error {
	return m.Dir.WriteNote(datadir.WipedNote, "this machine has founded a new cluster, but "+sign+
		", so the machine has probably lost its data or has yet to join, and serves none")
}

// refuseIfWiped returns the response of a wiped member to all requests but wipedMethods.
func (m *member) refuseIfWiped() error {
	if !m.state.Withholds() {
		return nil
	}
	return status.Errorf(codes.Unavailable, "cleat: %s: %s", m.facts.Wiped, wipedAdvice)
}

// wipedMethods are the admin calls that report the state Wiped or lead out of it. Any other
// would pass off the new cluster's certificates, tokens or backups as those of the old one.
var wipedMethods = []string{
	admin.Admin_Status_FullMethodName, admin.Admin_Join_FullMethodName, admin.Admin_LogInAgent_FullMethodName,
	admin.Admin_Recover_FullMethodName, admin.Admin_Reload_FullMethodName, admin.Admin_DeleteKept_FullMethodName,
}

// wipeNotices reports a wiped member, and settings with which a new machine would pose as the
// cluster: once the lost member is removed, nobody dials its address.
func (m *member) wipeNotices() []*admin.Notice {
	if m.state == lifecycle.Wiped {
		return []*admin.Notice{{Check: "cluster", Fault: true, What: m.facts.Wiped, Advice: wipedAdvice}}
	}
	if m.Config().CertFile == "" || len(m.view.Node.Members()) < 2 {
		return nil
	}
	join, err := credential.JoinAddresses(m.Config())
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
