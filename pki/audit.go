// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"cmp"
	"context"
	"crypto/x509"
	"time"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

const auditBucket = ledger.Prefix + "audit"

type auditLedger struct{ Ledger }

func (l auditLedger) Write(ctx context.Context, entries []audit.Entry) error {
	ops := make([]Op, len(entries))
	for i, e := range entries {
		ops[i] = Op{Bucket: auditBucket, Key: []byte(e.Key), Value: e.Value, Expires: e.Expires}
	}
	_, err := l.Commit(ctx, ops) // without conditions it is never refused
	return err
}

func (l auditLedger) Read(ctx context.Context, prefix string) ([][]byte, error) {
	items, err := l.List(ctx, auditBucket, []byte(prefix))
	values := make([][]byte, len(items))
	for i, item := range items {
		values[i] = item.Value
	}
	return values, err
}

// Audit records an event. It neither fails nor waits: Run stores the event.
func (a *Authority) Audit(ctx context.Context, e audit.Event) { a.audit.Record(ctx, e) }

// AuditDenial records that a listener refused somebody. What unauthenticated clients
// can add to the log and the ledger is bounded.
func (a *Authority) AuditDenial(ctx context.Context, d audit.Denial) {
	d.LogOnly = !namesCertificate(d.Reason)
	a.audit.Deny(ctx, d)
}

// namesCertificate is false for reasons such as plaintext or a handshake that broke
// off, which say nothing about who connected.
func namesCertificate(reason string) bool {
	switch reason {
	case ReasonNoCertificate, ReasonUnknownAuthority, ReasonExpired, ReasonNotYetValid, ReasonWrongUsage,
		ReasonRevoked, ReasonBadCertificate, ReasonNotAdmitted, ReasonNotGiven:
		return true
	}
	return false
}

// Events returns the audit events of all members since then, oldest first. Its
// error is the ledger's.
func (a *Authority) Events(ctx context.Context, since time.Time) ([]audit.Event, error) {
	return a.audit.Events(ctx, since)
}

// EventsChanged returns a channel that is closed when this member's replica has
// new events. It is never closed without Config.Replica.
func (a *Authority) EventsChanged() <-chan struct{} {
	return ledger.Changed(a.config.Replica, auditBucket)
}

// auditIssued counts a certificate that was issued, and records it in the audit log. The
// event has what the certificate does not tell.
func (a *Authority) auditIssued(ctx context.Context, leaf *x509.Certificate, event audit.Event) {
	e := profile.Event(event.Kind, event.Message, leaf)
	e.Name, e.By, e.Token, e.Detail = cmp.Or(event.Name, e.Name), event.By, event.Token, event.Detail
	a.metrics.issued.WithLabelValues(e.Profile).Inc()
	a.Audit(ctx, e)
}
