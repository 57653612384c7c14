// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/audit"
)

// Many machines may share a name, so one new certificate of a name does not show that all
// have renewed. An old certificate counts as renewed if
//
//   - its holder has renewed it, which the audit log records, or
//   - a certificate of the new generation was issued for its name in another way, such as
//     by a login or an administrator. Each of those stands for one old certificate.
//
// That a certificate was issued does not prove that it is in use. So the leader never
// drops a generation for this reason; only Finish does.

// replacesDetail precedes the old serial number in the audit event of a renewal.
const replacesDetail = "replaces "

// renewals has the serial numbers on both sides of the recorded renewals.
type renewals struct{ from, to map[string]bool }

// readRenewals returns none outside the issuing step.
func (a *Authority) readRenewals(ctx context.Context, i *issuer) (renewals, error) {
	r := renewals{map[string]bool{}, map[string]bool{}}
	if i.record.Rotation == nil || i.record.Rotation.Step != StepIssuing {
		return r, nil
	}
	events, err := a.Events(ctx, time.Time{})
	if err != nil {
		return r, fmt.Errorf("read the renewals in the audit log: %w", err)
	}
	for _, e := range events {
		if old, found := strings.CutPrefix(e.Detail, replacesDetail); found && e.Kind == audit.Renew {
			r.from[old], r.to[e.Serial] = true, true
		}
	}
	return r, nil
}

// count returns how many of a name's old certificates were renewed. After an abort, the
// current generation also has certificates from before the old ones, which replace none.
func (r renewals) count(old, current []*x509.Certificate, reverting bool) (n int) {
	for _, c := range old {
		if r.from[c.SerialNumber.String()] {
			n++
		}
	}
	for _, c := range current {
		earlier := reverting && slices.ContainsFunc(old, func(o *x509.Certificate) bool { return !c.NotBefore.After(o.NotBefore) })
		if !earlier && !r.to[c.SerialNumber.String()] {
			n++
		}
	}
	return min(n, len(old))
}

// notRenewed counts the dependent certificates that have no successor, and returns when
// the last of them expires.
func (r *Rotation) notRenewed() (n int, last time.Time) {
	for _, h := range r.Dependents {
		if n += h.Count - h.Renewed; h.Renewed < h.Count && h.NotAfter.After(last) {
			last = h.NotAfter
		}
	}
	return n, last
}
