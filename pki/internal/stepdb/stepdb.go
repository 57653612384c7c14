// SPDX-License-Identifier: Apache-2.0

// Package stepdb implements smallstep's database on the ledger, and names the buckets
// in which smallstep records certificates and revocations.
//
// The invariant: a transaction is one commit, or it is refused. A certificate's
// records expire [Grace] after the certificate.
//
// Package pki passes the database to smallstep; package revocation reads and writes
// the same buckets directly.
package stepdb

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"time"

	"github.com/smallstep/certificates/db"
	"github.com/smallstep/nosql/database"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// The buckets, each by decimal serial number.
const (
	CertificatesBucket = ledger.Prefix + "x509_certs"      // DER
	DataBucket         = ledger.Prefix + "x509_certs_data" // the provisioner
	RevokedBucket      = ledger.Prefix + "revoked_x509_certs"

	// MemberCertificatesBucket has a copy of each member's certificate, so that they are
	// found without reading those of all clients. Older versions do not write it.
	MemberCertificatesBucket = ledger.Prefix + "member-certs"
)

const (
	// Timeout bounds one call to the ledger.
	Timeout = 10 * time.Second
	// Grace is how long a certificate's record outlives the certificate, so that an
	// administrator can find out why something stopped working.
	Grace = 7 * 24 * time.Hour
)

// ledgerDatabase implements smallstep's database with the ledger. A table is a
// bucket and need not be created. It is safe for concurrent use.
type ledgerDatabase struct {
	ctx    context.Context
	ledger ledger.Ledger
}

var _ database.DB = ledgerDatabase{}

// New returns the database in which smallstep's authority records
// certificates. Its calls are canceled with ctx, since they take no context.
func New(ctx context.Context, l ledger.Ledger) *db.DB { return &db.DB{DB: ledgerDatabase{ctx, l}} }

func (s ledgerDatabase) Open(string, ...database.Option) error { return nil }

func (s ledgerDatabase) Close() error { return nil }

func (s ledgerDatabase) CreateTable([]byte) error { return nil }

func (s ledgerDatabase) DeleteTable(table []byte) error {
	return fmt.Errorf("delete table %s: %w", table, database.ErrOpNotSupported)
}

// Get returns database.ErrNotFound if there is no such key.
func (s ledgerDatabase) Get(table, key []byte) ([]byte, error) {
	ctx, cancel := s.withTimeout()
	defer cancel()
	value, err := s.ledger.Get(ctx, bucket(table), key)
	if err != nil {
		return nil, err
	}
	if value == nil {
		return nil, fmt.Errorf("%s/%s: %w", table, key, database.ErrNotFound)
	}
	return value, nil
}

func (s ledgerDatabase) Set(table, key, value []byte) error {
	return s.commit(Set(bucket(table), key, value))
}

func (s ledgerDatabase) Del(table, key []byte) error {
	return s.commit(ledger.Op{Bucket: bucket(table), Key: key})
}

func (s ledgerDatabase) List(table []byte) ([]*database.Entry, error) {
	ctx, cancel := s.withTimeout()
	defer cancel()
	items, err := s.ledger.List(ctx, bucket(table), nil)
	entries := make([]*database.Entry, len(items))
	for i, item := range items {
		entries[i] = &database.Entry{Bucket: table, Key: item.Key, Value: item.Value}
	}
	return entries, err
}

// CmpAndSwap replaces old by value. A nil old means that there must be no value, a
// nil value deletes. If it does not swap, it returns the current value.
func (s ledgerDatabase) CmpAndSwap(table, key, old, value []byte) ([]byte, bool, error) {
	ctx, cancel := s.withTimeout()
	defer cancel()
	op := ledger.Swap(bucket(table), key, old, value)
	op.Expires = Expiry(op.Bucket, value)
	swapped, err := s.ledger.Commit(ctx, []ledger.Op{op})
	if err != nil || swapped {
		return value, swapped, err
	}
	current, err := s.ledger.Get(ctx, op.Bucket, key)
	return current, false, err
}

// Update applies the transaction as one commit. smallstep's authority only sets values in
// a transaction, so any other operation is refused.
func (s ledgerDatabase) Update(tx *database.Tx) error {
	var ops []ledger.Op
	for _, entry := range tx.Operations {
		if entry.Cmd != database.Set {
			return fmt.Errorf("%v in a transaction: %w", entry.Cmd, database.ErrOpNotSupported)
		}
		ops = append(ops, Set(bucket(entry.Bucket), entry.Key, entry.Value))
	}
	return s.commit(indexMemberCertificates(expireTogether(ops))...)
}

// commit applies operations without conditions, which the ledger never refuses.
func (s ledgerDatabase) commit(ops ...ledger.Op) error {
	ctx, cancel := s.withTimeout()
	defer cancel()
	_, err := s.ledger.Commit(ctx, ops)
	return err
}

// expireTogether gives the data of a certificate the same expiry as the certificate.
func expireTogether(ops []ledger.Op) []ledger.Op {
	for i := range ops {
		if ops[i].Bucket != DataBucket {
			continue
		}
		for _, other := range ops {
			if other.Bucket == CertificatesBucket && string(other.Key) == string(ops[i].Key) {
				ops[i].Expires = other.Expires
			}
		}
	}
	return ops
}

// indexMemberCertificates adds the copies for MemberCertificatesBucket to a commit.
func indexMemberCertificates(ops []ledger.Op) []ledger.Op {
	for _, op := range ops {
		if op.Bucket != CertificatesBucket {
			continue
		}
		leaf, err := x509.ParseCertificate(op.Value)
		if err != nil {
			continue
		}
		if _, member := profile.Member(leaf); member != 0 {
			ops = append(ops, ledger.Op{Bucket: MemberCertificatesBucket, Key: op.Key, Value: op.Value, Expires: op.Expires})
		}
	}
	return ops
}

// Set returns the operation that stores a record with its expiry.
func Set(bucket string, key, value []byte) ledger.Op {
	if value == nil {
		value = []byte{}
	}
	return ledger.Op{Bucket: bucket, Key: key, Value: value, Expires: Expiry(bucket, value)}
}

// Expiry returns when a record may be deleted; zero: never.
func Expiry(bucket string, value []byte) time.Time {
	switch bucket {
	case CertificatesBucket:
		if cert, err := x509.ParseCertificate(value); err == nil {
			return cert.NotAfter.Add(Grace)
		}
	case RevokedBucket:
		var revoked db.RevokedCertificateInfo
		if json.Unmarshal(value, &revoked) == nil && !revoked.ExpiresAt.IsZero() {
			return revoked.ExpiresAt.Add(Grace)
		}
	}
	return time.Time{}
}

func bucket(table []byte) string { return ledger.Prefix + string(table) }

func (s ledgerDatabase) withTimeout() (context.Context, context.CancelFunc) {
	return context.WithTimeout(s.ctx, Timeout)
}
