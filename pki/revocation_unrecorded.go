// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"math/big"
	"regexp"
	"slices"
	"strings"

	"github.com/cleatd/cleat/pki/internal/profile"
)

// findRevocable returns the certificates that a request selects. Listeners accept
// whatever the CA's key has signed, so these need not be in the ledger.
func (a *Authority) findRevocable(ctx context.Context, r RevokeRequest) ([]IssuedCertificate, error) {
	if len(r.DER) > 0 {
		return a.findSigned(ctx, r.DER)
	}
	which := strings.TrimSpace(r.Which)
	if !r.Unrecorded {
		return a.FindIssued(ctx, which)
	}
	serial := parseExactSerial(which)
	if serial == nil {
		return nil, fmt.Errorf("%w: %s is not a serial number: write it in decimal, or in hexadecimal after 0x or with colons", ErrCertificateUnknown, profile.QuoteName(which))
	}
	recorded, _, err := a.recorded(ctx, serial)
	if err != nil {
		return nil, err
	}
	if recorded != nil {
		return a.FindIssued(ctx, serial.String())
	}
	revoked, err := a.listRevocations(ctx)
	return []IssuedCertificate{a.unrecordedCertificate(serial, revoked[serial.String()])}, err
}

// exactSerial matches serial numbers that have one reading and do not look like a name.
var exactSerial = regexp.MustCompile(`(?i)^([0-9]+|0x[0-9a-f]+|[0-9a-f]{2}(:[0-9a-f]{2})+)$`)

// parseExactSerial returns nil for other texts.
func parseExactSerial(text string) *big.Int {
	serials := parseSerial(text)
	if len(serials) == 0 || !exactSerial.MatchString(text) {
		return nil
	}
	serial, _ := new(big.Int).SetString(serials[0], 10) // decimal if it can be
	return serial
}

// unrecordedCertificate stands for whichever certificate has the serial number.
func (a *Authority) unrecordedCertificate(serial *big.Int, revoked *Revocation) IssuedCertificate {
	leaf := &x509.Certificate{SerialNumber: serial, NotAfter: a.ca().intermediate.NotAfter}
	return IssuedCertificate{Certificate: leaf, Revoked: revoked, unrecorded: true}
}

// ListUnrecorded returns the revoked serial numbers that have no certificate in the
// ledger: all for "", else the one that which names. They have no name and no DER, and
// expire with the intermediate.
func (a *Authority) ListUnrecorded(ctx context.Context, which string) ([]IssuedCertificate, error) {
	revoked, err := a.listRevocations(ctx)
	if err != nil {
		return nil, err
	}
	var out []IssuedCertificate
	wanted := parseSerial(strings.TrimSpace(which))
	wanted = wanted[:min(len(wanted), 1)] // digits alone are decimal
	for _, text := range slices.Sorted(maps.Keys(revoked)) {
		serial := parseExactSerial(text)
		if serial == nil || revocationEnd(revoked[text].record) != 0 || which != "" && !slices.Contains(wanted, text) {
			continue
		}
		recorded, _, err := a.recorded(ctx, serial)
		if err != nil {
			return nil, err
		}
		if recorded == nil {
			out = append(out, a.unrecordedCertificate(serial, revoked[text]))
		}
	}
	return out, nil
}

func (a *Authority) findSigned(ctx context.Context, der []byte) ([]IssuedCertificate, error) {
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCertificateUnknown, err)
	}
	if a.verifySignature(leaf) != nil || slices.ContainsFunc(intermediatesOf(a.ca().generations), leaf.Equal) {
		return nil, fmt.Errorf("%w: the cluster's CA has not signed certificate %s of %s", ErrCertificateUnknown, leaf.SerialNumber, profile.QuoteName(leaf.Subject.CommonName))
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
