// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"time"

	"github.com/smallstep/certificates/acme"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// The id of an ACME certificate is its serial number. The certificate itself is
// stored with all others.
//
//	pki/acme_certificates:  <serial>  ->  certificateRecord, in JSON
const (
	certificatesBucket = "pki/acme_certificates"
	certificateGrace   = 7 * 24 * time.Hour // as long as pki stores the certificate
)

type certificateRecord struct {
	Account string   `json:"account"`
	Order   string   `json:"order"`
	Chain   [][]byte `json:"chain"` // DER, without the leaf
}

// CreateCertificate records a certificate, completes its order and updates its
// account in one commit. An order therefore has one certificate even if several
// requests finalize it at once, and a member that fails leaves the order unchanged.
// If another request was faster, c gets the id of its certificate.
func (t *acmeDatabase) CreateCertificate(ctx context.Context, c *acme.Certificate) error {
	c.ID = c.Leaf.SerialNumber.String()
	now := time.Now().UTC().Truncate(time.Second)
	for {
		account, oldAccount, err := t.readAccount(ctx, c.AccountID)
		if err != nil {
			return err
		}
		order, oldOrder, err := t.readOrder(ctx, c.OrderID)
		if err != nil {
			return err
		}
		switch order.Status {
		case acme.StatusReady:
		case acme.StatusValid:
			c.ID = order.Certificate
			return nil
		default:
			return acme.NewDetailedError(acme.ErrorOrderNotReadyType, "order %s became %s while its certificate was made", c.OrderID, order.Status)
		}
		if err := t.checkMemberNames(ctx, order.Identifiers); err != nil { // a member may have joined since the order
			return err
		}
		account.Used, order.Status, order.Certificate = now, acme.StatusValid, c.ID
		done, err := t.embedded.RecordOrdered(ctx, c.Leaf, c.OrderID, order.Expires,
			certificateOp(c), account.op(c.AccountID, oldAccount), order.op(c.OrderID, oldOrder))
		if errors.Is(err, pki.ErrTokenRevoked) {
			return acme.NewDetailedError(acme.ErrorUnauthorizedType,
				"a name of order %s was revoked after its validation; create another order", c.OrderID)
		}
		if done || err != nil {
			return err
		}
	}
}

func certificateOp(c *acme.Certificate) pki.Op {
	record := certificateRecord{Account: c.AccountID, Order: c.OrderID}
	for _, issuer := range c.Intermediates {
		record.Chain = append(record.Chain, issuer.Raw)
	}
	return pki.Op{
		Bucket: certificatesBucket, Key: []byte(c.ID), Value: ledger.Encode(record), Expires: c.Leaf.NotAfter.Add(certificateGrace),
	}
}

// GetCertificate returns a certificate that ACME issued.
func (t *acmeDatabase) GetCertificate(ctx context.Context, id string) (*acme.Certificate, error) {
	serial, ok := new(big.Int).SetString(id, 10)
	if !ok || serial.String() != id {
		return nil, malformed("there is no certificate %q", id)
	}
	raw, err := t.ledger.Get(ctx, certificatesBucket, []byte(id))
	if err != nil {
		return nil, err
	}
	if raw == nil {
		return nil, malformed("ACME has not issued a certificate %s", id)
	}
	var r certificateRecord
	if err := json.Unmarshal(raw, &r); err != nil {
		return nil, fmt.Errorf("decode certificate %s: %w", id, err)
	}
	c := &acme.Certificate{ID: id, AccountID: r.Account, OrderID: r.Order}
	c.Leaf, _, err = t.authority.CertificateBySerial(ctx, serial)
	if err != nil {
		return nil, err
	}
	for _, der := range r.Chain {
		issuer, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("decode the chain of certificate %s: %w", id, err)
		}
		c.Intermediates = append(c.Intermediates, issuer)
	}
	return c, nil
}

// GetCertificateBySerial is GetCertificate.
func (t *acmeDatabase) GetCertificateBySerial(ctx context.Context, serial string) (*acme.Certificate, error) {
	return t.GetCertificate(ctx, serial)
}
