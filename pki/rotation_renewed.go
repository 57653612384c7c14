// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/audit"
)

// The audit log shows which old certificates their holders have renewed. A certificate from
// a login or an administrator names no predecessor, and may be that of a new machine with
// the same name, so those are counted apart.
//
// Both counts only inform the administrator. Neither proves that the old certificate is out
// of use: it may have copies, or its successor may not be deployed.

// replacesDetail precedes the old serial number in the audit event of a renewal. It is part of
// the ledger's format and must not be reworded: members read it in the events that older versions
// have stored.
const replacesDetail = "replaces "

// renewals has the serial numbers on both sides of the recorded renewals.
type renewals struct{ from, to map[string]bool }

// readRenewals returns none outside the issuing step.
func (a *Authority) readRenewals(ctx context.Context, i *issuer) renewals {
	r := renewals{map[string]bool{}, map[string]bool{}}
	if i.record.Rotation == nil || i.record.Rotation.Step != StepIssuing {
		return r
	}
	events, _ := a.Events(ctx, time.Time{}) // without its event, a renewal counts as reissued
	for _, e := range events {
		if old, found := strings.CutPrefix(e.Detail, replacesDetail); found && e.Kind == audit.Renew {
			r.from[old], r.to[e.Serial] = true, true
		}
	}
	return r
}

// count describes the certificates of one name. After an abort, the current generation also
// has certificates from before the old ones, which replace none.
func (r renewals) count(name string, old, current []*x509.Certificate, reverting bool) DependentCertificates {
	d, newest := DependentCertificates{Name: name, Count: len(old)}, time.Time{}
	for _, c := range old {
		if r.from[c.SerialNumber.String()] {
			d.Renewed++
		}
		if c.NotAfter.After(d.NotAfter) {
			d.NotAfter = c.NotAfter
		}
		if reverting && c.NotBefore.After(newest) {
			newest = c.NotBefore
		}
	}
	for _, c := range current {
		if c.NotBefore.After(newest) && !r.to[c.SerialNumber.String()] {
			d.Reissued++
		}
	}
	return d
}
