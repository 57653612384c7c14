// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// selection is what an administrator's request revokes.
type selection struct {
	certificates []IssuedCertificate
	tokenOps     []ledger.Op // revoke the tokens of a name
	untraced     bool        // see Result.Untraced
}

// nameOf returns the name that a request must hold. A name is known if it has a certificate
// or a token.
func (g *Registry) nameOf(ctx context.Context, r RevokeRequest) (string, error) {
	found, err := g.findRevocable(ctx, r)
	if err == nil {
		return found[0].Name(), nil
	}
	if !errors.Is(err, ErrCertificateUnknown) || !r.mayBeName() {
		return "", err
	}
	name := strings.TrimSpace(r.Which)
	ops, failed := g.tokens.RevokeName(ctx, name)
	if failed != nil || len(ops) > 0 {
		return name, failed
	}
	return "", err
}

func (r RevokeRequest) mayBeName() bool { return len(r.DER) == 0 && !r.Unrecorded }

// selectFor reads what a request revokes. The caller holds the name.
func (g *Registry) selectFor(ctx context.Context, r RevokeRequest, name string) (s selection, err error) {
	if r.mayBeName() && strings.TrimSpace(r.Which) == name {
		s.certificates, err = g.List(ctx, func(i IssuedCertificate) bool { return i.Name() == name })
		if err != nil {
			return s, err
		}
		s.certificates = g.renewable(s.certificates)
		s.tokenOps, err = g.tokens.RevokeName(ctx, name)
		return s, err
	}
	found, err := g.findRevocable(ctx, r)
	if err != nil {
		return s, err
	}
	var renewals []IssuedCertificate
	if r.Reason != superseded {
		renewals, s.untraced, err = g.renewalsOf(ctx, found[0])
	}
	s.certificates = append(g.renewable(found), renewals...)
	return s, err
}

// renewalsOf returns the renewable certificates that descend from one, also through expired and
// revoked ones. untraced is whether a valid certificate that is not among them may descend from it.
func (g *Registry) renewalsOf(
	ctx context.Context, c IssuedCertificate,
) (renewals []IssuedCertificate, untraced bool, err error) {
	known, err := g.listPredecessors(ctx)
	if err != nil {
		return nil, false, err
	}
	namesakes, err := g.List(ctx, func(i IssuedCertificate) bool { return i.Name() == c.Name() })
	if err != nil {
		return nil, false, err
	}
	descends := known.renewals(c.SerialNumber.String())
	var others []IssuedCertificate
	for _, n := range namesakes {
		switch {
		case descends[n.SerialNumber.String()] != "":
			renewals = append(renewals, n)
		case n.Revoked == nil && !n.Equal(c.Certificate):
			others = append(others, n)
		}
	}
	untraced = len(unexpired(others, g.confirmed(time.Now()))) > 0 && known.mayMissRenewals(c, namesakes)
	return g.renewable(renewals), untraced, nil
}

// renewable deletes the certificates that nobody renews any more. One that has just expired stays:
// its renewal may be in flight, or a member's clock may be behind.
func (g *Registry) renewable(certs []IssuedCertificate) []IssuedCertificate {
	return unexpired(certs, g.confirmed(time.Now()).Add(-profile.MaxClockDifference))
}

// unexpired deletes the certificates that have expired at a time.
func unexpired(certs []IssuedCertificate, at time.Time) []IssuedCertificate {
	return slices.DeleteFunc(certs, func(i IssuedCertificate) bool { return at.After(i.NotAfter) })
}
