// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// Whoever has a certificate's key can renew it, so a revocation also covers the certificates that
// descend from it. Each certificate of a client or a server is recorded with its predecessor:
//
//	pki/predecessors:  <serial>  ->  the serial number of the certificate that it renews, or "none"
//
// A renewal has the lifetime of its predecessor and begins later, so the path from a recorded
// certificate to its renewals has no gap. Certificates from version 0.1.0 have no item.

// PredecessorsBucket has the predecessor of each certificate, by decimal serial number.
const PredecessorsBucket = ledger.Prefix + "predecessors"

const noPredecessor = "none"

// RecordPredecessor returns the operations that record which certificate a new one renews, and
// require that that one is not revoked. The predecessor is nil if the certificate is no renewal.
func RecordPredecessor(leaf, predecessor *x509.Certificate) []ledger.Op {
	op := ledger.Op{
		Bucket: PredecessorsBucket, Key: []byte(leaf.SerialNumber.String()), Value: []byte(noPredecessor),
		Expires: leaf.NotAfter.Add(stepdb.Grace),
	}
	if predecessor == nil {
		return []ledger.Op{op}
	}
	op.Value = []byte(predecessor.SerialNumber.String())
	if predecessor.NotAfter.After(leaf.NotAfter) { // the expiry of the CA has shortened the renewal
		op.Expires = predecessor.NotAfter.Add(stepdb.Grace)
	}
	return []ledger.Op{op, ledger.RequireAbsent(stepdb.RevokedBucket, op.Value)}
}

// predecessors are the items of PredecessorsBucket.
type predecessors map[string]string

func (g *Registry) listPredecessors(ctx context.Context) (predecessors, error) {
	items, err := g.ledger.List(ctx, PredecessorsBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("list the renewals: %w", err)
	}
	p := make(predecessors, len(items))
	for _, item := range items {
		p[string(item.Key)] = string(item.Value)
	}
	return p, nil
}

// renewals maps the serial number of each certificate that descends from one of the ancestors to
// that of the nearest such ancestor.
func (p predecessors) renewals(ancestors ...string) map[string]string {
	successors := map[string][]string{}
	for serial, predecessor := range p {
		successors[predecessor] = append(successors[predecessor], serial)
	}
	found := map[string]string{}
	var queue [][2]string // a certificate and its ancestor
	for _, serial := range ancestors {
		queue = append(queue, [2]string{serial, serial})
	}
	for ; len(queue) > 0; queue = queue[1:] {
		for _, serial := range successors[queue[0][0]] {
			if found[serial] == "" {
				found[serial], queue = queue[0][1], append(queue, [2]string{serial, queue[0][1]})
			}
		}
	}
	return found
}

// mayMissRenewals reports whether a certificate may have renewals that p does not lead to. namesakes
// are all recorded certificates of its name. The result is true if one of them has no item and is
// not clearly older, or if the certificate is so old that its own record is gone.
func (p predecessors) mayMissRenewals(c IssuedCertificate, namesakes []IssuedCertificate) bool {
	if c.Member != 0 {
		return false // members do not renew with their certificates
	}
	if c.mustRecord {
		return time.Now().After(c.NotAfter) // a valid one was signed elsewhere, and nobody renews it
	}
	earliest := c.NotBefore.Add(-profile.MaxClockDifference)
	return slices.ContainsFunc(namesakes, func(n IssuedCertificate) bool {
		return p[n.SerialNumber.String()] == "" && !n.Equal(c.Certificate) && !n.NotBefore.Before(earliest)
	})
}
