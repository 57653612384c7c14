// SPDX-License-Identifier: Apache-2.0

// Package wiped keeps a machine that has lost its data directory from posing as its old cluster.
//
// Such a machine looks like a new one, and becomes the founder of an empty cluster. Clients on the
// socket, and those that trust cert-file, cannot tell the difference: they would find their keys
// deleted, and write to a cluster that nobody else reads. There are two signs of the cluster that
// they mean:
//
//   - Its leader, or a candidate, keeps opening raft streams to the address of the lost member,
//     and refuses the certificate there. That is a stray dial. All released versions make them.
//     They end shortly after the removal of that member; an older leader continues for up to five
//     minutes.
//   - An established member of it responds at an address in the setting join.
//
// A founder that sees either restarts in the state lifecycle.Wiped, in which it serves no data. It
// deletes nothing, so the writes that it has accepted move to kept/ at a join. The state does not
// expire, because the signs also vanish when the old cluster is down.
//
// The founder lacks the CA that could verify the other side, so anybody can fake a sign. Hence
// the invariant: a sign counts only if the member has just failed the test of [Guard.IsEstablished].
// No lock covers the time from that test to the restart, so a member that becomes established in it
// may still be stopped. A member is established if
//
//   - another member has joined it,
//   - an administrator has recovered it, which is the decision to keep the new cluster, or
//   - it is in use, and its cluster has run for foundingPeriod since the last start at which it
//     was unused. After a restore or an older version, no such start is recorded.
//
// Package peer reports stray dials, package splitbrain asks the addresses in join, and package
// handover says what is unused.
package wiped

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/handover"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/splitbrain"
	"github.com/cleatd/cleat/internal/backoff"
)

const (
	// foundingPeriod allows for members that boot later after a power loss, and for cached DNS
	// records. Without it, the first write of a client would establish a wiped machine.
	foundingPeriod = 10 * time.Minute

	// maxListening bounds the delay of a start that has a long election timeout.
	maxListening = 3 * time.Second

	// maxJoinProbeInterval is the longest pause between two looks at the addresses in join.
	maxJoinProbeInterval = 4 * time.Second
)

// ErrWiped aborts the start of a member that has just written datadir.WipedNote.
var ErrWiped = errors.New("another cluster expects its member at this address")

// Config has what a Guard needs.
type Config struct {
	Member   handover.Member
	Detector *splitbrain.Detector
	Note     string // the text of datadir.WipedNote at this start

	// Tests shorten the waits with these.
	SkipListening  bool          // see listeningTime
	FoundingPeriod time.Duration // zero: the constant
}

// Guard looks for the signs of a former cluster during one run of a member. Check comes first, and
// then Run. The other methods may be called concurrently at any time.
type Guard struct {
	member     handover.Member
	config     Config
	strayDials chan string // holds the remote address of one; is never closed
}

// New returns the guard of a member whose log and certificates are open.
func New(c Config) *Guard {
	return &Guard{member: c.Member, config: c, strayDials: make(chan string, 1)}
}

// NoteStrayDial is called when a member of another cluster has dialed this one.
func (g *Guard) NoteStrayDial(remote string) {
	select {
	case g.strayDials <- remote:
	default: // one is enough
	}
}

// Check looks for the signs before a founder that is not established serves. It returns ErrWiped
// if there is one. Otherwise it reports whether a later sign would count, so that Run must follow.
func (g *Guard) Check(ctx context.Context) (mustRun bool, err error) {
	m := g.member
	if m.State == lifecycle.Wiped {
		m.Log.Error("this member serves no data", "cause", g.config.Note, "advice", advice)
	}
	if !m.State.Replicates() || g.IsEstablished(ctx) {
		return false, nil
	}
	// Only an unused founder delays its start for a dial. One that is in use has served already.
	listenUntil := time.Now()
	if m.IsUnused(ctx) {
		if err := g.beginFoundingPeriod(); err != nil {
			return false, err
		}
		listenUntil = listenUntil.Add(g.listeningTime())
	}
	sign := g.SignInJoin(ctx)
	if err := backoff.Sleep(ctx, time.Until(listenUntil)); err != nil {
		return false, err
	}
	// After a cancellation, IsEstablished may have been false for an established member.
	if err := ctx.Err(); err != nil {
		return false, err
	}
	select {
	case remote := <-g.strayDials:
		sign = g.signOfDial(remote)
	default:
	}
	if sign == "" || m.HasPeers(m.Node) { // a member may have joined during the wait
		return true, nil
	}
	if err := g.noteWiped(sign); err != nil {
		return false, err
	}
	return false, ErrWiped
}

// beginFoundingPeriod records a start at which the member is unused. A full disk does not fail the
// start.
func (g *Guard) beginFoundingPeriod() error {
	err := g.member.Dir.WriteNote(datadir.FoundingNote, g.member.Machine.Uptime().String())
	if datadir.IsDiskFull(err) {
		return nil
	}
	return err
}

// listeningTime returns how long a running cluster needs to dial this member. A leader dials twice
// per election timeout, and a candidate at least once in two. Nobody expects a member that has no
// peer listener, or one at a port that the kernel chooses.
func (g *Guard) listeningTime() time.Duration {
	c := g.member.Config()
	_, port, _ := net.SplitHostPort(c.PeerAddress(g.member.AdvertisedWith(c))) // Peers is nil without one
	mayBeExpected := g.member.Peers != nil && port != "0"
	if !mayBeExpected || g.config.SkipListening {
		return 0
	}
	return min(2*c.ElectionTimeout, maxListening)
}

// Run restarts the member as a wiped one at the first sign, or returns once it is established.
func (g *Guard) Run(ctx context.Context) error {
	m := g.member
	pause := backoff.Delay{Min: time.Second, Max: maxJoinProbeInterval}
	sign := ""
	for ctx.Err() == nil {
		membersChanged := m.Machine.MembersChanged()
		// This test comes between a sign and its consequence, because the member may have become
		// established while it waited.
		if g.IsEstablished(ctx) {
			return m.Dir.RemoveNote(datadir.FoundingNote) // so that it stays established if the others leave
		}
		if sign != "" && ctx.Err() == nil { // after a cancellation, the test above proves nothing
			restarts, err := g.restartAsWiped(sign)
			if restarts || err != nil {
				return err
			}
		}
		sign = ""
		select {
		case <-ctx.Done():
		case <-membersChanged:
		case remote := <-g.strayDials:
			sign = g.signOfDial(remote)
		case <-time.After(pause.Next()):
			sign = g.SignInJoin(ctx)
		}
	}
	return nil
}

// restartAsWiped does nothing while a change of owner is in flight, such as a join, which is what a
// wiped machine needs. If that fails, the next sign counts.
func (g *Guard) restartAsWiped(sign string) (restarts bool, _ error) {
	if err := g.member.LockOwner(); err != nil {
		return false, nil
	}
	defer g.member.UnlockOwner()
	if err := g.noteWiped(sign); err != nil {
		return false, err
	}
	g.member.RequestRestart(process.Restart{Reason: "yielding to another cluster", Prepare: process.NoChange})
	return true, nil
}

func (g *Guard) noteWiped(sign string) error {
	return g.member.Dir.WriteNote(datadir.WipedNote, "this machine has founded a new cluster, but "+sign+
		", so the machine has probably lost its data or has yet to join, and serves none")
}

// IsEstablished has the definition in the package comment. It is false for a single member that
// cannot tell, as while it stops.
func (g *Guard) IsEstablished(ctx context.Context) bool {
	m := g.member
	_, recovered, _ := m.Dir.ReadNote(datadir.RecoveredNote) // the detector stops the member if it is unreadable
	if recovered || g.hasGrown() {
		return true
	}
	if g.isYoung() || m.IsUnused(ctx) {
		return false
	}
	// IsUnused is also false if its reads have failed, which does not show that the member is in use.
	err := m.Node.AwaitReadIndex(ctx)
	return err == nil && ctx.Err() == nil
}

func (g *Guard) hasGrown() bool {
	return g.member.HasPeers(g.member.Node) || len(g.member.Machine.Members()) > 1
}

// isYoung reports whether the founding period lasts. It measures by the cluster's uptime, which
// outlasts a restart and needs no clock.
func (g *Guard) isYoung() bool {
	text, _, _ := g.member.Dir.ReadNote(datadir.FoundingNote) // an unreadable note counts as none
	unusedAt, err := time.ParseDuration(text)
	if err != nil {
		return false
	}
	age := max(g.member.Machine.Uptime()-unusedAt, 0)
	return age < cmp.Or(g.config.FoundingPeriod, foundingPeriod)
}

func (g *Guard) signOfDial(remote string) string {
	host, _, _ := net.SplitHostPort(remote) // the port is not that of its listener
	return fmt.Sprintf("a member of another one at %s expects its peer at %s", host, g.member.Listeners.PeerAddress())
}

// SignInJoin asks the addresses in the setting join, and describes the sign. It returns "" if there
// is none.
func (g *Guard) SignInJoin(ctx context.Context) string {
	address := g.config.Detector.EstablishedInJoin(ctx)
	if address == "" {
		return ""
	}
	return fmt.Sprintf("another one runs at %s, which the setting join names", address)
}
