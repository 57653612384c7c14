// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto"
	"crypto/x509"
	"slices"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/revocation"
)

// currentCA is all that the internal packages can see of an Authority. Each call uses
// the issuer of that moment.
type currentCA struct{ a *Authority }

// Current implements clusterkey.CA.
func (c currentCA) Current() (clusterkey.Record, error) {
	i := c.a.ca()
	return c.sealed(i.record), i.locked
}

// Decode implements clusterkey.CA.
func (c currentCA) Decode(raw []byte) (clusterkey.Record, error) {
	record, err := decodeCA(raw)
	return c.sealed(record), err
}

func (c currentCA) sealed(r caRecord) clusterkey.Record {
	open := func(ring clusterkey.Ring) error {
		_, err := r.openWith(c.a.config.Ledger, ring)
		return err
	}
	return clusterkey.Record{Version: r.Version, KeyID: clusterkey.SealedWith(r.IntermediateKey), Open: open}
}

// Refresh implements clusterkey.CA.
func (c currentCA) Refresh(ctx context.Context) error { return c.a.refreshCA(ctx) }

// Reopen implements clusterkey.CA.
func (c currentCA) Reopen() error {
	a := c.a
	a.saveMu.Lock()
	defer a.saveMu.Unlock()
	i, err := a.ca().record.open(a.config)
	if err != nil {
		return err
	}
	a.useIssuer(i)
	a.own.renewalChanged.send()
	return nil
}

// Roots implements token.CA.
func (c currentCA) Roots() []*x509.Certificate { return c.a.ca().roots }

// Signers implements token.CA.
func (c currentCA) Signers() ([]crypto.Signer, error) {
	i := c.a.ca()
	if i.other == nil {
		return []crypto.Signer{i.signer}, i.locked
	}
	return []crypto.Signer{i.signer, i.other.signer}, i.locked
}

// Issuers implements revocation.CA. A locked CA has only the one that issues.
func (c currentCA) Issuers() []revocation.Issuer {
	var all []revocation.Issuer
	for i := c.a.ca(); i != nil; i = i.other {
		all = append(all, revocation.Issuer{Certificate: i.intermediate, Signer: i.signer, Locked: i.locked})
	}
	return all
}

// Signed implements revocation.CA.
func (c currentCA) Signed(leaf *x509.Certificate) bool {
	return c.a.trust.verifySignature(leaf) == nil && !slices.ContainsFunc(intermediatesOf(c.a.ca().generations), leaf.Equal)
}
