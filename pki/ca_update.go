// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/revocation"
)

// The CA is one record in the ledger. Each member has a copy in ca.json, and an
// issuer behind an atomic pointer. A change of the record reaches all members
// without a restart:
//
//	the record is applied ── followCA reads it ── ca.json is written ── the pointer changes
//
// A handshake or a signature loads the pointer once.

func (a *Authority) ca() *issuer { return a.issuer.Load() }

// followCA applies changes of the CA's record in this member's replica until ctx
// is done. After a crash the replica may be older than ca.json. The older record is
// ignored: this member has confirmed to the others that it trusts the newer one.
func (a *Authority) followCA(ctx context.Context) {
	if a.config.Replica == nil {
		return
	}
	retry := backoff.Delay{Min: minRetry, Max: maxRetry}
	for {
		changed := a.config.Replica.Changed(ledger.CABucket)
		raw, err := a.config.Replica.Get(ledger.CABucket, []byte(ledger.CAKey))
		if err == nil {
			err = a.applyNewerCA(raw)
		}
		var again <-chan time.Time
		if err != nil {
			delay := retry.Next()
			a.log.Warn("CA change not applied; retrying", "err", err, "retry_in", delay)
			again = time.After(delay)
		} else {
			retry.Reset()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
	}
}

// applyNewerCA applies a record unless it is older than the current one.
func (a *Authority) applyNewerCA(raw []byte) error {
	for {
		current := a.ca()
		if raw == nil || bytes.Equal(raw, current.record.raw) {
			return nil
		}
		record, err := decodeCA(raw)
		if err != nil || record.Version <= current.record.Version {
			return err
		}
		if done, err := a.applyCA(current, raw); done || err != nil {
			return err
		}
	}
}

// refreshCA applies the cluster's current record, read with a linearizable read,
// before an operation that must not use an older one.
func (a *Authority) refreshCA(ctx context.Context) error {
	for {
		current := a.ca()
		raw, err := a.config.Ledger.Get(ctx, ledger.CABucket, []byte(ledger.CAKey))
		if err != nil {
			return fmt.Errorf("read the CA from the ledger: %w", err)
		}
		if raw == nil {
			return errors.New("pki: the ledger has no CA yet")
		}
		if done, err := a.applyCA(current, raw); done || err != nil {
			return err
		}
	}
}

// applyCA replaces the issuer by that of the record, for the next handshake and
// signature, and after a restart. It returns false if another call has replaced
// current meanwhile.
func (a *Authority) applyCA(current *issuer, raw []byte) (bool, error) {
	if bytes.Equal(raw, current.record.raw) {
		return true, nil
	}
	record, err := decodeCA(raw)
	if err != nil {
		return false, err
	}
	i, err := record.open(a.config)
	if err != nil {
		return false, err
	}
	if i.locked != nil && current.locked == nil {
		if errors.Is(i.locked, ErrClusterKey) {
			return false, fmt.Errorf("%w: %w", ErrClusterKeyPending, i.locked)
		}
		return false, i.locked // such as when this member is about to be locked
	}
	a.saveMu.Lock()
	defer a.saveMu.Unlock()
	if a.ca() != current {
		return false, nil
	}
	if err := durable.WriteFile(filepath.Join(a.config.Dir, caFile), raw); err != nil {
		return false, fmt.Errorf("save the cluster's CA: %w", err)
	}
	a.useIssuer(i)
	a.own.use(a.own.identity.Load()) // the leaf stays, its chain may change
	a.revoked.Notify()               // closes connections whose generation was dropped
	a.log.Info("CA changed", "version", i.record.Version,
		"intermediate", i.intermediate.SerialNumber.String(), "roots", len(i.roots))
	a.own.renewalChanged.send()
	return true, nil
}

// replaceCA changes a copy of old, commits it with the ops as the cluster's next record,
// and applies it. It returns false if old is no longer the cluster's record, or if a
// condition of the ops fails.
func (a *Authority) replaceCA(ctx context.Context, old caRecord, change func(*caRecord) error, ops ...Op) (bool, error) {
	next := old
	next.Version++
	if old.Rotation != nil {
		next.Rotation = new(*old.Rotation)
	}
	if err := change(&next); err != nil {
		return false, err
	}
	next.Format = caFormat
	if next.Rotation != nil || len(next.Between) != 0 {
		next.Format = caFormatRotating // older versions would misread it
	}
	swap := Op{Bucket: ledger.CABucket, Key: []byte(ledger.CAKey), Value: ledger.Encode(next), If: Equals, Old: old.raw}
	issuers, err := replaceIssuers(old, next)
	if err != nil {
		return false, err
	}
	done, err := a.config.Ledger.Commit(ctx, slices.Concat([]Op{swap}, issuers, ops))
	if err != nil {
		return false, fmt.Errorf("record the CA: %w", err)
	}
	if !done {
		return false, nil
	}
	return true, a.refreshCA(ctx)
}

// replaceIssuers returns the operations that revoke the generations that next drops.
func replaceIssuers(old, next caRecord) ([]Op, error) {
	before, err := old.generations()
	if err != nil {
		return nil, err
	}
	after, err := next.generations()
	return revocation.ReplaceIssuers(intermediatesOf(before), intermediatesOf(after)), err
}

// updateCA is replaceCA for the cluster's current record, and retries while others change
// it. The error is that of change, or ledger.ErrConflict if a condition of the ops fails.
func (a *Authority) updateCA(ctx context.Context, change func(*caRecord) error, ops ...Op) error {
	for lastTried := []byte(nil); ; {
		if err := a.refreshCA(ctx); err != nil {
			return err
		}
		old := a.ca().record
		if bytes.Equal(old.raw, lastTried) {
			return ledger.ErrConflict
		}
		lastTried = old.raw
		if done, err := a.replaceCA(ctx, old, change, ops...); done || err != nil {
			return err
		}
	}
}
