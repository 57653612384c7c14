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
	// Timeout bounds one call to the ledger, since smallstep's database interface has
	// no context.
	Timeout = 10 * time.Second
	// Grace is how long a certificate's record outlives the certificate, so that an
	// administrator can find out why something stopped working.
	Grace = 7 * 24 * time.Hour
)

// ledgerDatabase implements smallstep's database with the ledger. A table is a
// bucket and need not be created. smallstep only reads records and stores certificates:
// cleat has its own tokens, revocations and CRLs. It is safe for concurrent use.
type ledgerDatabase struct{ ledger ledger.Ledger }

var _ database.DB = ledgerDatabase{}

// New returns the database in which smallstep's authority records
// certificates.
func New(l ledger.Ledger) *db.DB { return &db.DB{DB: ledgerDatabase{l}} }

func (s ledgerDatabase) Open(string, ...database.Option) error { return nil }

func (s ledgerDatabase) Close() error { return nil }

func (s ledgerDatabase) CreateTable([]byte) error { return nil }

// Get returns database.ErrNotFound if there is no such key.
func (s ledgerDatabase) Get(table, key []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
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

// Update applies a transaction of writes as one commit. Others are refused, since they
// would not be atomic.
func (s ledgerDatabase) Update(tx *database.Tx) error {
	var ops []ledger.Op
	for _, entry := range tx.Operations {
		if entry.Cmd != database.Set {
			return fmt.Errorf("%v in a transaction: %w", entry.Cmd, database.ErrOpNotSupported)
		}
		ops = append(ops, Set(bucket(entry.Bucket), entry.Key, entry.Value))
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	_, err := s.ledger.Commit(ctx, indexMemberCertificates(expireTogether(ops))) // without conditions it is never refused
	return err
}

func (ledgerDatabase) DeleteTable([]byte) error { return database.ErrOpNotSupported }

func (ledgerDatabase) Set(_, _, _ []byte) error { return database.ErrOpNotSupported }

func (ledgerDatabase) Del(_, _ []byte) error { return database.ErrOpNotSupported }

func (ledgerDatabase) List([]byte) ([]*database.Entry, error) { return nil, database.ErrOpNotSupported }

func (ledgerDatabase) CmpAndSwap(_, _, _, _ []byte) ([]byte, bool, error) {
	return nil, false, database.ErrOpNotSupported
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

// WithContext returns a ledger whose calls are canceled when ctx is done, since
// smallstep's database interface has no context.
func WithContext(ctx context.Context, l ledger.Ledger) ledger.Ledger { return boundLedger{l, ctx} }

type boundLedger struct {
	ledger.Ledger
	until context.Context
}

func (l boundLedger) bound(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	release := context.AfterFunc(l.until, func() { cancel(context.Cause(l.until)) })
	return ctx, func() { release(); cancel(nil) }
}

func (l boundLedger) Get(ctx context.Context, bucket string, key []byte) ([]byte, error) {
	ctx, done := l.bound(ctx)
	defer done()
	return l.Ledger.Get(ctx, bucket, key)
}

func (l boundLedger) Commit(ctx context.Context, ops []ledger.Op) (bool, error) {
	ctx, done := l.bound(ctx)
	defer done()
	return l.Ledger.Commit(ctx, ops)
}
