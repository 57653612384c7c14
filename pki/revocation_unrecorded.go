// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
)

// findRevocable returns the certificates that a request selects. Listeners accept
// whatever the CA's key has signed, so these need not be in the ledger.
func (a *Authority) findRevocable(ctx context.Context, r RevokeRequest) ([]IssuedCertificate, error) {
	if len(r.DER) > 0 {
		return a.findSigned(ctx, r.DER)
	}
	found, err := a.FindIssued(ctx, r.Which)
	if !r.Unrecorded || !errors.Is(err, ErrCertificateUnknown) {
		return found, err
	}
	serials := parseSerial(strings.TrimSpace(r.Which))
	if len(serials) == 0 {
		return nil, fmt.Errorf("%w: %s is not a serial number: write it in decimal, or in hexadecimal after 0x", ErrCertificateUnknown, quoteName(r.Which))
	}
	serial, _ := new(big.Int).SetString(serials[0], 10) // decimal if it can be
	revoked, err := a.listRevocations(ctx)
	leaf := &x509.Certificate{SerialNumber: serial, NotAfter: a.ca().intermediate.NotAfter}
	return []IssuedCertificate{{Certificate: leaf, Revoked: revoked[serials[0]], unrecorded: true}}, err
}

func (a *Authority) findSigned(ctx context.Context, der []byte) ([]IssuedCertificate, error) {
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCertificateUnknown, err)
	}
	if a.verifySignature(leaf) != nil || slices.ContainsFunc(intermediatesOf(a.ca().generations), leaf.Equal) {
		return nil, fmt.Errorf("%w: the cluster's CA has not signed certificate %s of %s", ErrCertificateUnknown, leaf.SerialNumber, quoteName(leaf.Subject.CommonName))
	}
	recorded, _, err := a.recorded(ctx, leaf.SerialNumber)
	if err != nil {
		return nil, err
	}
	revoked, err := a.listRevocations(ctx)
	if err != nil {
		return nil, err
	}
	i, err := issuedCertificate(leaf.SerialNumber.String(), der, revoked)
	i.unrecorded, i.mustRecord = !bytes.Equal(recorded, der), recorded == nil
	return []IssuedCertificate{i}, err
}
