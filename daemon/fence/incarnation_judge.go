// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
)

// When an incarnation must stop, and why a normal restart never has to
//
// The examples have the voters A, B and C, and an acknowledged write W. What an incarnation learns
// about the others of its own member is always second hand: it comes from the [Incarnations] of another
// member, in an exchange.
//
// The incarnations of a member are ordered, so that of two that conflict, the younger stops and the
// older continues. The order is that of their start times, but a machine that was reset often
// has a wrong clock. So at its first exchange, an incarnation places itself after all that it is
// told of (takePlaceLocked). It then applies two rules in every exchange (findConflict).
//
//  1. It is a duplicate if an older incarnation has heard of it (ranAfterStartOf). The older one
//     was then still running after this one had started.
//
//     Without this rule: A and its copy A' both run. In one term, A votes for B, and A' votes for
//     C. Each candidate counts two of three votes, so the term has two leaders. They can
//     acknowledge different writes at the same index, and one of these is lost.
//
//  2. It is outdated if it started behind an older incarnation (startedBehind): with an earlier
//     term, or in the same term with a log that ends before an entry that the older one had applied.
//     It is also outdated if it is now behind what it has reported itself (wentBack), which happens
//     when a machine is resumed from a snapshot with its memory.
//
//     Without this rule: A and B store W, and C lags. A is reset to an image from before W. C
//     stands for election and gets A's vote, which A's real log would have refused. C becomes the
//     leader without W, and overwrites it on B.
//
//     The order is wrong if the clock is behind, and the first exchange is with a member that has
//     forgotten the earlier incarnation. So for this rule, an incarnation also counts as older if its
//     last report precedes this one's start (reportedBefore). That compares two durations, and reads
//     no time of day.
//
// A verdict would come too late after such a vote. So a new incarnation neither votes nor stands
// for election until a majority of the voters, counting itself, has told it what they know
// (Incarnations.confirm). It does receive entries. The wait has no time limit: a partition may keep an
// outdated incarnation from those that remember its predecessor for any length of time.
//
// The wait does not prevent an election among a majority whose members reach each other, because
// they also confirm each other. But they may disagree on who the voters are. Suppose C is down while
// D replaces B. Then A fails, and C returns. D needs C's vote, but C's configuration still has A, B
// and C, so D is no help toward a majority of it. Only a leader could bring C up to date. So each
// exchange carries the voters of the sender's configuration, and a majority of those suffices too,
// provided that sender and receiver are both among them. It is then the majority that the sender
// needs to be elected. A learner's voters never count: it is no candidate, and its configuration may
// be from any time. A member that has just joined has no configuration, and so waits for nobody.
//
// Neither rule stops a member that has merely restarted, however late a message arrives:
//
//   - The older incarnation exited before the new one chose its random ID, so it has not heard of
//     it.
//   - Raft stores a term before it uses it, and an entry before it applies it. A term never falls,
//     and an applied entry is never truncated. So the disk has at least what the older incarnation
//     ever reported. That is why it reports its last applied entry: its last stored one may be
//     uncommitted, and a leader may rightly truncate it.
//
// Tables are kept in memory only. Members that restart together bring each other up to date, and
// then no longer depend on what a third one has forgotten.
//
// What is not covered:
//
//   - A past that no reachable member remembers: the others have restarted too, or the member has
//     had more than maxIncarnations since. In particular, a majority that is reset to old images
//     is a valid cluster. Exchange.CheckStrangers finds some of these cases, and so does a [Detector].
//   - A clock that is behind the older incarnation's start, if the first exchange is with a member
//     that does not know that incarnation. The order is then reversed, and of two duplicates the
//     original stops. An outdated incarnation still stops, unless it learns of the older one only
//     after it has run for longer than the member was down.
//   - A machine that was suspended for longer than it had run. Its uptime is then too short, so a
//     copy that ran meanwhile may count as older, and stop it by rule 2.
//   - Terms and entries that an incarnation got after its last exchange, and entries that it had
//     stored but not applied.
//   - A directory with a later term than the older incarnation's. Its log is not compared.
//   - A sender whose configuration is older and smaller than the receiver's. Fewer confirmations
//     then suffice than a majority of the present voters.
//   - Availability in a partial partition. A restarted member that reaches a candidate, but no
//     majority, withholds a vote that raft alone would grant. That takes at least four voters.
//   - An outdated learner. Nobody counts on its votes or its entries, so it just catches up again.

// The reasons why an incarnation must stop. They are part of the protocol.
const (
	Duplicate = "duplicate"
	Outdated  = "outdated"
)

// judge learns what another member knows of this member's incarnations. If this one must stop, it
// returns the reason and the incarnation that shows it, the first time only.
//
// The caller must have read now after it received known. Otherwise known might have a later report
// of this incarnation than now, and it would seem to have gone back.
func (t *Incarnations) judge(known []*admin.Incarnation, now raft.Status) (reason string, witness *admin.Incarnation) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopping {
		return "", nil
	}
	t.takePlaceLocked(known)
	t.noteOthersLocked(known)
	reason, witness = findConflict(t.own, now, time.Since(t.opened), known)
	t.stopping = reason != ""
	return reason, witness
}

// takePlaceLocked makes this incarnation younger than all that are known at its first exchange.
// Later its place must not change, or two duplicates could each take itself for the younger one.
func (t *Incarnations) takePlaceLocked(known []*admin.Incarnation) {
	if t.own.Started != 0 {
		return
	}
	t.own.Started = t.clock
	for _, k := range known {
		t.own.Started = max(t.own.Started, k.Started+1)
	}
}

// noteOthersLocked records which other incarnations of its member this one has heard of. A younger
// one that finds itself in that list stops by rule 1.
func (t *Incarnations) noteOthersLocked(known []*admin.Incarnation) {
	for _, k := range known {
		if k.Id != t.own.Id && !slices.Contains(t.own.Knows, k.Id) {
			t.own.Knows = append(t.own.Knows, k.Id)
		}
	}
}

// findConflict applies both rules to own, whose raft status is now, and which has run for uptime.
// The reason is "" if own may continue. Rule 1 comes first, because a duplicate has usually also
// started behind its original.
func findConflict(
	own *admin.Incarnation, now raft.Status, uptime time.Duration, known []*admin.Incarnation,
) (reason string, witness *admin.Incarnation) {
	for _, k := range known {
		if olderThan(k, own) && ranAfterStartOf(k, own) {
			return Duplicate, k
		}
	}
	for _, k := range known {
		isOwn := k.Id == own.Id // after a suspension, its own report may seem to precede its start
		isEarlier := !isOwn && (olderThan(k, own) || reportedBefore(k, uptime))
		if isEarlier && startedBehind(own, k) {
			return Outdated, k
		}
		if isOwn && wentBack(now, k) {
			return Outdated, k
		}
	}
	return "", nil
}

// olderThan orders the incarnations of a member in the same way everywhere. One that has not taken
// its place yet is older than none.
func olderThan(a, b *admin.Incarnation) bool {
	if a.Started == 0 {
		return false
	}
	if a.Started == b.Started {
		return a.Id < b.Id
	}
	return a.Started < b.Started
}

// reportedBefore reports whether k's last report precedes the start of an incarnation that has run
// for uptime. The two durations are from the monotonic clocks of two machines. Without the factor,
// the slightest drift would in time let a dead copy precede its original. A late message only
// shortens the silence or lengthens the uptime, and so stops nobody.
func reportedBefore(k *admin.Incarnation, uptime time.Duration) bool {
	const maxDrift = 2
	return time.Duration(k.Silence) > maxDrift*uptime
}

// ranAfterStartOf reports whether a has heard of b, which it can only have after b's start.
func ranAfterStartOf(a, b *admin.Incarnation) bool { return slices.Contains(a.Knows, b.Id) }

// startedBehind reports whether own's disk, at its start, lacked what older has reported.
func startedBehind(own, older *admin.Incarnation) bool {
	return behind(own.StartTerm, own.StartIndex, older)
}

// wentBack reports whether an incarnation now lacks what it has reported itself.
func wentBack(now raft.Status, reported *admin.Incarnation) bool {
	return behind(now.Term, now.Applied, reported)
}

// behind reports whether a term and an index come before the term and the last applied entry that
// an incarnation has reported.
func behind(term, index uint64, reported *admin.Incarnation) bool {
	if term == reported.Term {
		return index < reported.Applied
	}
	return term < reported.Term
}

// refuse sets the reason why this incarnation stops, which the other members are then told.
func (t *Incarnations) refuse(reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.own.Refused = reason
	t.stopping = true
}

// mustStop reports whether this incarnation was found to be a duplicate or outdated.
func (t *Incarnations) mustStop() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stopping
}

// MayVote returns a channel that is closed once this member may vote.
func (t *Incarnations) MayVote() <-chan struct{} { return t.mayVote }

// confirm notes that a member has told what it knows, and that none of it stops this incarnation.
// This member may vote once a majority of ownVoters or of theirVoters has done so. These are the
// voters in the raft configurations of this member and of the sender.
func (t *Incarnations) confirm(by uint64, ownVoters, theirVoters []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.confirmedBy[by] = true
	hasJustJoined := len(ownVoters) == 0 // it has no configuration yet, and so nobody to ask
	confirmed := hasJustJoined || t.hasMajorityLocked(ownVoters) || t.hasMajorityLocked(theirVoters)
	if !confirmed || t.stopping {
		return
	}
	select {
	case <-t.mayVote: // closed already
	default:
		close(t.mayVote)
	}
}

// hasMajorityLocked reports whether a majority of voters has confirmed this incarnation.
func (t *Incarnations) hasMajorityLocked(voters []uint64) bool {
	var confirmations int
	for _, id := range voters {
		if t.confirmedBy[id] {
			confirmations++
		}
	}
	return confirmations > len(voters)/2
}
