// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"fmt"
	"time"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// Request asks the leader for the next step of a repair. Like all messages here it travels as
// JSON, whose field names are part of the protocol between versions.
type Request struct {
	// Member is the ID of the corrupt member. A member that forwards the request sets it from the
	// caller's certificate. The leader trusts it, as it trusts every request of a running member.
	Member uint64 `json:"member"`

	// Token is the ID of the successor's join token, once the member has stored one.
	Token string `json:"token,omitempty"`

	// Cause describes the corruption, for the status and the audit log.
	Cause string `json:"cause,omitempty"`

	// Nonce identifies the process that asks; see Health.
	Nonce uint64 `json:"nonce,omitempty"`

	// Limit is the member's setting repairs-per-day.
	Limit int64 `json:"limit,omitempty"`

	// Time is the member's time of day.
	Time time.Time `json:"time,omitzero"`

	// Locked is set if the member's CA is locked, or if it lacks the cluster key.
	Locked bool `json:"locked,omitempty"`

	// Position is the entry at which the member's history ends, or zero if that is unknown.
	// Condition 1 in deletion.go says which entry that is.
	Position raft.LogEnd `json:"position,omitzero"`

	// Committed is set if a member that cannot run has applied the entry at Position. Otherwise
	// the leader allows for an uncommitted entry, which a later leader may have overwritten.
	Committed bool `json:"committed,omitempty"`

	// Release makes this a request of the successor, whose disk has no room for both copies of
	// the data. It asks whether it may delete the kept directory of Member now. Of the other
	// fields, only Token and Receipt are set.
	Release bool `json:"release,omitempty"`

	// Receipt is the receipt in that kept directory, if it has one.
	Receipt []byte `json:"receipt,omitempty"`
}

// Verdict is the leader's decision. The values are part of the protocol.
type Verdict string

// The verdicts.
const (
	Wait      Verdict = ""          // ask again later
	Invited   Verdict = "invited"   // store the token, and ask again
	Done      Verdict = "done"      // the member is removed, or its data is released
	Exhausted Verdict = "exhausted" // the machine was repaired too often
	Outdated  Verdict = "outdated"  // the member is a clone, or has a history that the cluster lacks
)

// Response is the response to a Request.
type Response struct {
	Verdict Verdict `json:"verdict,omitempty"`
	Token   string  `json:"token,omitempty"`  // with Invited: the join token, including its secret
	Reason  string  `json:"reason,omitempty"` // why the repair does not proceed
	Advice  string  `json:"advice,omitempty"` // the operator's next step
}

// AskOthers is the advice for a repair that depends on other members.
const AskOthers = "run cleatctl status on another member, and fix what it reports: the repair then continues"

// JoinAgain is the advice for a removed member whose token no longer admits it.
const JoinAgain = "run cleatctl invite on a member, and the printed command on this machine with --discard, " +
	"which moves the corrupt data aside"

// nothingToDo is the advice for a repair that needs no operator.
const nothingToDo = "nothing is to be done: the repair continues by itself"

// waitf returns the verdict Wait, with a reason that lies with other members.
func waitf(format string, args ...any) Response {
	return Response{Verdict: Wait, Reason: fmt.Sprintf(format, args...), Advice: AskOthers}
}

// Probe is a request for a member's Health, by the leader or by a member with a kept directory.
type Probe struct {
	// Pass, unless it is zero, asks the member to verify all its files before it responds, and
	// is the ID of that pass of the scrub. A pass may outlast a probe. Probes with the same ID
	// share one pass, whose result counts for an hour.
	Pass uint64 `json:"pass,omitempty"`
}

// Health is the response to a Probe.
type Health struct {
	// Nonce is random, and differs for each start. It tells a member from its clone, which has
	// the same member ID and the same certificate.
	Nonce uint64 `json:"nonce"`

	// Corrupt is set if the member knows that it has a corrupt file.
	Corrupt bool `json:"corrupt,omitempty"`
}

// tokenID returns the ID of a join token, or "" if text is no token.
func tokenID(text string) string {
	token, err := pki.ParseToken(text)
	if err != nil {
		return ""
	}
	return token.ID()
}
