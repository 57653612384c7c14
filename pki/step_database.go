// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/smallstep/certificates/db"
	"github.com/smallstep/nosql/database"
)

const (
	// ledgerTimeout bounds one call to the ledger, since smallstep's database
	// interface has no context.
	ledgerTimeout = 10 * time.Second
	// maxAttempts bounds the retries of an update whose data have changed since they
	// were read.
	maxAttempts = 10
	// recordGrace is how long a certificate's record outlives the certificate, so
	// that an administrator can find out why something stopped working.
	recordGrace = 7 * 24 * time.Hour

	bucketPrefix      = "pki/" // prefix of smallstep's tables in the ledger
	certificatesTable = "x509_certs"
	dataTable         = "x509_certs_data"
	revokedTable      = "revoked_x509_certs"
)

// ledgerDatabase implements smallstep's database with the ledger. A table is a
// bucket and need not be created. It is safe for concurrent use.
type ledgerDatabase struct{ ledger Ledger }

var _ database.DB = ledgerDatabase{}

// newDatabase returns the database in which smallstep's authority records
// certificates.
func newDatabase(l Ledger) *db.DB { return &db.DB{DB: ledgerDatabase{l}} }

func (s ledgerDatabase) Open(string, ...database.Option) error { return nil }

func (s ledgerDatabase) Close() error { return nil }

func (s ledgerDatabase) CreateTable([]byte) error { return nil }

func (s ledgerDatabase) DeleteTable(table []byte) error {
	return fmt.Errorf("delete table %s: %w", table, database.ErrOpNotSupported)
}

// Get returns database.ErrNotFound if there is no such key.
func (s ledgerDatabase) Get(table, key []byte) ([]byte, error) {
	ctx, cancel := withLedgerTimeout()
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
	ctx, cancel := withLedgerTimeout()
	defer cancel()
	_, err := s.ledger.Commit(ctx, []Op{setOp(table, key, value)})
	return err
}

func (s ledgerDatabase) Del(table, key []byte) error {
	ctx, cancel := withLedgerTimeout()
	defer cancel()
	_, err := s.ledger.Commit(ctx, []Op{{Bucket: bucket(table), Key: key}})
	return err
}

func (s ledgerDatabase) List(table []byte) ([]*database.Entry, error) {
	ctx, cancel := withLedgerTimeout()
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
	ctx, cancel := withLedgerTimeout()
	defer cancel()
	op := Op{Bucket: bucket(table), Key: key}
	if value != nil {
		op = setOp(table, key, value)
	}
	op.If, op.Old = Equals, old
	if old == nil {
		op.If = Absent
	}
	swapped, err := s.ledger.Commit(ctx, []Op{op})
	if err != nil || swapped {
		return value, swapped, err
	}
	current, err := s.ledger.Get(ctx, op.Bucket, key)
	return current, false, err
}

var errConflict = errors.New("pki: the ledger changed during an update: try again")

// Update applies the transaction as one commit, and retries if a value that it has
// read changes.
func (s ledgerDatabase) Update(tx *database.Tx) error {
	ctx, cancel := withLedgerTimeout()
	defer cancel()
	for range maxAttempts {
		ops, err := s.conditionalOps(ctx, tx)
		if err != nil {
			return err
		}
		if done, err := s.ledger.Commit(ctx, ops); err != nil || done {
			return err
		}
	}
	return errConflict
}

// conditionalOps converts a transaction to conditional operations: a value that was
// read is the condition of the write to the same key. smallstep uses transactions in
// this way only (it reads a nonce and deletes it). Others are refused, since they
// would not be atomic.
func (s ledgerDatabase) conditionalOps(ctx context.Context, tx *database.Tx) ([]Op, error) {
	read := make(map[string][]byte)
	var ops []Op
	for _, entry := range tx.Operations {
		at := string(entry.Bucket) + "\x00" + string(entry.Key)
		op := Op{Bucket: bucket(entry.Bucket), Key: entry.Key}
		switch entry.Cmd {
		case database.CreateTable:
			continue
		case database.Get:
			value, err := s.Get(entry.Bucket, entry.Key)
			if err != nil {
				return nil, err
			}
			entry.Result, read[at] = value, value
			continue
		case database.Set:
			op = setOp(entry.Bucket, entry.Key, entry.Value)
		case database.Delete:
		default:
			return nil, fmt.Errorf("%v in a transaction: %w", entry.Cmd, database.ErrOpNotSupported)
		}
		if value, was := read[at]; was {
			op.If, op.Old = Equals, value
			delete(read, at)
		}
		ops = append(ops, op)
	}
	if len(read) != 0 {
		return nil, fmt.Errorf("read without a write in a transaction: %w", database.ErrOpNotSupported)
	}
	return indexMemberCertificates(expireTogether(ops)), nil
}

// expireTogether gives the data of a certificate the same expiry as the certificate.
func expireTogether(ops []Op) []Op {
	for i := range ops {
		if ops[i].Bucket != bucketPrefix+dataTable {
			continue
		}
		for _, other := range ops {
			if other.Bucket == bucketPrefix+certificatesTable && string(other.Key) == string(ops[i].Key) {
				ops[i].Expires = other.Expires
			}
		}
	}
	return ops
}

func setOp(table, key, value []byte) Op {
	if value == nil {
		value = []byte{}
	}
	return Op{Bucket: bucket(table), Key: key, Value: value, Expires: recordExpiry(string(table), value)}
}

// recordExpiry returns when a record may be deleted; zero: never.
func recordExpiry(table string, value []byte) time.Time {
	switch table {
	case certificatesTable:
		if cert, err := x509.ParseCertificate(value); err == nil {
			return cert.NotAfter.Add(recordGrace)
		}
	case revokedTable:
		var revoked db.RevokedCertificateInfo
		if json.Unmarshal(value, &revoked) == nil && !revoked.ExpiresAt.IsZero() {
			return revoked.ExpiresAt.Add(recordGrace)
		}
	}
	return time.Time{}
}

func bucket(table []byte) string { return bucketPrefix + string(table) }

func withLedgerTimeout() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), ledgerTimeout)
}

// boundLedger cancels calls to a ledger when the context until ends, since
// smallstep's database interface has no context.
type boundLedger struct {
	Ledger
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

func (l boundLedger) Commit(ctx context.Context, ops []Op) (bool, error) {
	ctx, done := l.bound(ctx)
	defer done()
	return l.Ledger.Commit(ctx, ops)
}

// discardLedger is an empty ledger that discards writes.
type discardLedger struct{}

var _ Ledger = discardLedger{}

func (discardLedger) Get(context.Context, string, []byte) ([]byte, error) { return nil, nil }

func (discardLedger) List(context.Context, string, []byte) ([]Item, error) { return nil, nil }

func (discardLedger) Commit(context.Context, []Op) (bool, error) { return true, nil }

// opRecorder collects operations instead of committing them.
type opRecorder struct {
	discardLedger
	ops []Op
}

func (n *opRecorder) Commit(_ context.Context, ops []Op) (bool, error) {
	n.ops = append(n.ops, ops...)
	return true, nil
}
