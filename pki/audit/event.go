// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"log/slog"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
)

// Kind is what an event is about.
type Kind string

// The kinds of events.
const (
	Issue  Kind = "issue"  // a certificate was issued
	Renew  Kind = "renew"  // a certificate replaced another
	Refuse Kind = "refuse" // a connection or a request was refused
	Revoke Kind = "revoke" // a certificate or token was revoked
	Invite Kind = "invite" // a token was created
	Join   Kind = "join"   // a machine was admitted with a token
	Rotate Kind = "rotate" // a step in the rotation of the root or intermediate
	Keys   Kind = "keys"   // the CA's keys: locked, unlocked, rotated, exported, imported
)

type ring struct {
	name string
	size uint64
}

// Ring names the ring buffer in which events of the kind are stored. Events of one
// member and ring are numbered without gaps.
func (k Kind) Ring() string { return k.ring().name }

func (k Kind) ring() ring {
	switch k {
	case Issue, Renew:
		return ring{"certificates", 4000}
	case Refuse:
		return ring{"refusals", 500}
	}
	return ring{"administration", 1000}
}

// Event is one act of the CA. It contains no secrets: a token is named by the
// beginning of its id, which is a hash. Fields that do not apply are empty.
type Event struct {
	Time     time.Time `json:"time"`     // zero: now
	Member   uint64    `json:"member"`   // where it happened; set by the log
	Sequence uint64    `json:"sequence"` // among the member's events of the same ring; set by the log
	Kind     Kind      `json:"act"`
	Message  string    `json:"what"` // also the message of the log line
	By       string    `json:"by,omitempty"`
	Name     string    `json:"name,omitempty"` // of the certificate or the machine
	Profile  string    `json:"profile,omitempty"`
	Serial   string    `json:"serial,omitempty"` // decimal
	NotAfter time.Time `json:"not_after,omitzero"`
	Subject  uint64    `json:"subject,omitempty"` // the member that it is about
	Token    string    `json:"token,omitempty"`   // the beginning of its id
	Listener string    `json:"door,omitempty"`    // that refused: client, peer, ca, join, socket
	Remote   string    `json:"remote,omitempty"`  // the address that was refused
	Reason   string    `json:"reason,omitempty"`  // one word
	Detail   string    `json:"detail,omitempty"`  // a sentence
	Count    int       `json:"count,omitempty"`   // how many events it stands for, if more than one
}

// maxText bounds each text of an event, since unauthenticated clients choose some of them.
const maxText = 256

func (e *Event) truncate() {
	for _, text := range []*string{&e.Message, &e.By, &e.Name, &e.Serial, &e.Token, &e.Listener, &e.Remote, &e.Reason, &e.Detail} {
		if len(*text) > maxText {
			*text = strings.ToValidUTF8((*text)[:maxText], "") // the cut may split a character
		}
	}
}

// attributes returns the fields that are set, under the keys that the log uses
// everywhere.
func (e Event) attributes() []slog.Attr {
	var out []slog.Attr
	for _, text := range []struct{ key, value string }{
		{"profile", e.Profile}, {"name", e.Name}, {"serial", e.Serial}, {"by", e.By}, {"token", e.Token},
		{"door", e.Listener}, {"reason", e.Reason}, {"remote", e.Remote}, {"detail", e.Detail},
	} {
		if text.value != "" {
			out = append(out, slog.String(text.key, text.value))
		}
	}
	if e.Subject != 0 {
		out = append(out, slog.String("member", hexid.Padded(e.Subject)))
	}
	if !e.NotAfter.IsZero() {
		out = append(out, slog.Time("not_after", e.NotAfter))
	}
	if e.Count > 1 {
		out = append(out, slog.Int("count", e.Count))
	}
	return out
}
