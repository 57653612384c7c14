// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/internal/profile"
)

// selection is what a revocation covers. No certificate can be added to it any more.
type selection struct {
	// list returns the certificates with their present revocations.
	list func() ([]IssuedCertificate, error)

	tokens   int    // that were revoked with a name
	untraced string // see Result.Untraced
}

// selectFor closes what an administrator's request covers.
func (g *Registry) selectFor(ctx context.Context, r RevokeRequest) (selection, error) {
	which := strings.TrimSpace(r.Which)
	find := func() ([]IssuedCertificate, error) { return g.findRevocable(ctx, r) }
	found, err := find()
	mayBeName := len(r.DER) == 0 && !r.Unrecorded
	switch {
	case mayBeName && errors.Is(err, ErrCertificateUnknown): // the name may have only tokens
		s, failed := g.selectName(ctx, which, r.cause())
		if failed == nil && s.tokens == 0 {
			return s, err
		}
		return s, failed
	case err != nil:
		return selection{}, err
	case mayBeName && found[0].hasName(which):
		return g.selectName(ctx, which, r.cause())
	}
	return g.selectFamily(ctx, found[0], find, r.cause())
}

// selectName revokes the tokens of a name first, because each could begin another family.
func (g *Registry) selectName(ctx context.Context, name string, why cause) (s selection, err error) {
	ops, err := g.tokens.RevokeName(ctx, name)
	if err == nil && len(ops) > 0 {
		_, err = g.ledger.Commit(ctx, ops) // they have no condition
	}
	if err != nil {
		return s, err
	}
	s.tokens = len(ops)
	s.list = func() ([]IssuedCertificate, error) {
		return g.List(ctx, func(i IssuedCertificate) bool { return i.hasName(name) })
	}
	certs, err := s.list()
	if err != nil {
		return s, err
	}
	return s, g.closeFamilies(ctx, certs, why)
}

// selectFamily selects a certificate with its family, or alone if it is superseded. find returns it
// with its present revocation; the ledger need not have the certificate itself.
func (g *Registry) selectFamily(
	ctx context.Context, c IssuedCertificate, find func() ([]IssuedCertificate, error), why cause,
) (selection, error) {
	if why.code == reasonCodes[superseded] {
		return selection{list: find}, nil
	}
	if err := g.closeFamilies(ctx, []IssuedCertificate{c}, why); err != nil {
		return selection{}, err
	}
	all, err := g.listFamilies(ctx)
	if err != nil {
		return selection{}, err
	}
	familyOf := func(i IssuedCertificate) Family { return all.of(i.SerialNumber.String()) }
	isRelative := func(i IssuedCertificate) bool {
		isOfMember := c.Member != 0 && i.Member == c.Member // members record no family
		return (isOfMember || familyOf(i) == familyOf(c)) && i.SerialNumber.Cmp(c.SerialNumber) != 0
	}
	s := selection{list: func() ([]IssuedCertificate, error) {
		self, err := find()
		if err != nil {
			return nil, err
		}
		relatives, err := g.List(ctx, isRelative)
		return append(self, relatives...), err
	}}

	// A namesake may be a relative all the same if the family of either is not recorded: version
	// 0.1.0 has issued one of its ancestors, or c has expired so long ago that its record is gone.
	now := g.confirmed(time.Now())
	isSignedElsewhere := c.mustRecord && now.Before(c.NotAfter) // nobody renews such a one
	isUntraced := !familyOf(c).isRecorded() && !isSignedElsewhere
	doubtful, err := g.List(ctx, func(i IssuedCertificate) bool {
		isValid := i.Revoked == nil && now.Before(i.NotAfter)
		isOther := i.Member == 0 && i.Name() == c.Name() && familyOf(i) != familyOf(c)
		return isValid && isOther && (isUntraced || !familyOf(i).isRecorded())
	})
	if len(doubtful) > 0 {
		s.untraced = c.Name()
	}
	return s, err
}

// hasName reports whether the certificate is of a user or a member, or of any of a server's hosts.
func (i IssuedCertificate) hasName(name string) bool {
	isAddress := func(ip net.IP) bool { return ip.String() == name }
	isHost := slices.Contains(i.DNSNames, name) || slices.ContainsFunc(i.IPAddresses, isAddress)
	return name != "" && (i.Name() == name || i.Profile == profile.Server && isHost)
}

// unexpired deletes the certificates that have expired at a time.
func unexpired(certs []IssuedCertificate, at time.Time) []IssuedCertificate {
	return slices.DeleteFunc(certs, func(i IssuedCertificate) bool { return at.After(i.NotAfter) })
}
