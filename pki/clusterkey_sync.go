// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// maxQuietRetry is the longest retry delay at which failures are logged at debug
// level only.
const maxQuietRetry = 4 * time.Second

// ClusterKeyRequest is a member's request to another one for a cluster key.
type ClusterKeyRequest struct {
	Want string   // key id
	Have []string // ids of the keys that the requesting member has
}

// ShareClusterKey returns a key that is in use, or about to be, sealed with one that
// the requesting member has. A stolen member certificate without a cluster key
// therefore gets no key. The caller has checked that the member belongs to the
// cluster. The error is ErrLocked, ErrClusterKey or the ledger's.
func (a *Authority) ShareClusterKey(ctx context.Context, member uint64, r ClusterKeyRequest) ([]byte, error) {
	ring := a.keyStore.ring()
	if len(ring) == 0 {
		return nil, a.keyStore.state.Load().err
	}
	s, _, err := a.keyState(ctx)
	if err != nil {
		return nil, err
	}
	if err := a.refreshCA(ctx); err != nil {
		return nil, err
	}
	if r.Want == "" || r.Want != s.Next && r.Want != a.ca().record.clusterKeyID() {
		return nil, fmt.Errorf("%w: key %q is neither the current nor the next one", ErrClusterKey, r.Want)
	}
	wanted, has := ring.byID(r.Want)
	if !has {
		return nil, fmt.Errorf("%w: this member does not have key %s either", ErrClusterKey, r.Want)
	}
	for _, id := range r.Have {
		if by, has := ring.byID(id); has && id != r.Want {
			a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key sent to another member", Subject: member, Detail: fmt.Sprintf("key %s, sealed with %s", r.Want, id)})
			return by.sealBytes(roleClusterKey, wanted.secret), nil
		}
	}
	return nil, fmt.Errorf("%w: member %s has no key in common with this one", ErrClusterKey, hexid.Padded(member))
}

// ensureClusterKey saves the key in this member's key store; it fetches it from
// another member if necessary.
func (a *Authority) ensureClusterKey(ctx context.Context, id string) error {
	ring := a.keyStore.ring()
	if _, has := ring.byID(id); has {
		return nil
	}
	if len(ring) == 0 {
		return a.keyStore.state.Load().err
	}
	if a.config.FetchClusterKey == nil {
		return fmt.Errorf("%w: this member lacks key %s and has no other member to fetch it from", ErrClusterKey, id)
	}
	sealed, err := a.config.FetchClusterKey(ctx, ClusterKeyRequest{Want: id, Have: ring.ids()})
	if err != nil {
		return fmt.Errorf("fetch cluster key %s: %w", id, err)
	}
	k, err := ring.unsealKey(sealed)
	if err != nil {
		return fmt.Errorf("cluster key %s from another member: %w", id, err)
	}
	if k.ID() != id {
		return fmt.Errorf("%w: requested key %s, another member sent %s", ErrClusterKey, id, k.ID())
	}
	if err := a.keyStore.add(k); err != nil {
		return err
	}
	a.log.Info("cluster key received", "key", id)
	return nil
}

// wakeKeySync makes syncKeys run again.
func (a *Authority) wakeKeySync() {
	select {
	case a.keySyncPending <- struct{}{}:
	default: // syncKeys has yet to take the last token
	}
}

// syncKeys fetches the keys that the ledger names, records which keys this member
// has, and deletes old ones, until ctx ends.
func (a *Authority) syncKeys(ctx context.Context) {
	retry := backoff.Delay{Min: minRetry, Max: maxRetry}
	for {
		keys, ca := ledger.Changed(a.config.Replica, keysBucket), ledger.Changed(a.config.Replica, ledger.CABucket)
		err := a.syncKeysOnce(ctx)
		var again <-chan time.Time
		if err != nil && ctx.Err() == nil {
			delay := retry.Next()
			level := slog.LevelDebug // a starting member has no leader yet
			if delay > maxQuietRetry {
				level = slog.LevelWarn
			}
			a.log.Log(ctx, level, "cluster key synchronization failed; retrying", "err", err, "retry_in", delay)
			again = time.After(delay)
		} else {
			retry.Reset()
		}
		select {
		case <-ctx.Done():
			return
		case <-keys:
		case <-ca:
		case <-a.keySyncPending:
		case <-again:
		}
	}
}

func (a *Authority) syncKeysOnce(ctx context.Context) error {
	s, _, err := a.keyState(ctx)
	if err != nil {
		return err
	}
	var fetchErr error
	if len(a.keyStore.ring()) > 0 {
		fetchErr = a.fetchMissingKeys(ctx, s)
	}
	if err := a.recordHeldKeys(ctx); err != nil {
		return errors.Join(fetchErr, err)
	}
	return errors.Join(fetchErr, a.finishKeyRotation(ctx, s), a.removeOldKeys(ctx))
}

// fetchMissingKeys fetches the keys that this member lacks, and opens the CA with
// them.
func (a *Authority) fetchMissingKeys(ctx context.Context, s keyState) error {
	if s.Next != "" {
		if err := a.ensureClusterKey(ctx, s.Next); err != nil {
			return err
		}
	}
	raw, err := a.config.Ledger.Get(ctx, ledger.CABucket, []byte(ledger.CAKey))
	if err != nil || raw == nil {
		return err
	}
	record, err := decodeCA(raw)
	if err != nil {
		return err
	}
	if err := a.ensureClusterKey(ctx, record.clusterKeyID()); err != nil {
		return err
	}
	if a.Locked() == nil && a.ca().record.clusterKeyID() == record.clusterKeyID() {
		return nil
	}
	return errors.Join(a.refreshCA(ctx), a.reopenCA())
}

// recordHeldKeys records which keys this member has, if that has changed.
func (a *Authority) recordHeldKeys(ctx context.Context) error {
	key := []byte(keyHolderPrefix + hexid.Padded(a.config.MemberID))
	raw, err := a.config.Ledger.Get(ctx, keysBucket, key)
	if err != nil {
		return err
	}
	now := mustMarshal(keyHolder{Format: keysFormat, Keys: append([]string{}, a.keyStore.ring().ids()...)})
	if string(raw) == string(now) {
		return nil
	}
	if _, err := a.config.Ledger.Commit(ctx, []Op{{Bucket: keysBucket, Key: key, Value: now}}); err != nil {
		return fmt.Errorf("record which cluster keys this member has: %w", err)
	}
	return nil
}

// finishKeyRotation ends a rotation in the ledger when all members have the new key.
func (a *Authority) finishKeyRotation(ctx context.Context, seen keyState) error {
	if seen.Previous == "" || seen.Next != "" {
		return nil
	}
	holders, err := a.keyHolders(ctx)
	if err != nil {
		return err
	}
	if len(membersWithoutKey(a.ca().record.clusterKeyID(), a.memberIDs(), holders)) > 0 {
		return nil
	}
	ended := false
	err = a.updateKeyState(ctx, func(s *keyState) error {
		ended = s.Previous == seen.Previous && s.Next == ""
		if ended {
			s.Previous = ""
		}
		return nil
	})
	if err == nil && ended {
		a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "all members have the cluster key", Detail: "key " + seen.Previous + " is deleted"})
	}
	return err
}

// removeOldKeys deletes keys that seal nothing any more. It first applies the
// cluster's current CA record, so that the next start can open the record in
// ca.json.
func (a *Authority) removeOldKeys(ctx context.Context) error {
	if !a.keyRotationMu.TryLock() {
		return nil // the key store may have a key that the ledger does not name yet
	}
	defer a.keyRotationMu.Unlock()
	if a.Locked() != nil || len(a.keyStore.ring()) < 2 {
		return nil
	}
	s, _, err := a.keyState(ctx)
	if err != nil || s.Next != "" || s.Previous != "" {
		return err
	}
	if err := a.refreshCA(ctx); err != nil {
		return err
	}
	n, err := a.keyStore.retain(a.ca().record.clusterKeyID())
	if err != nil || n == 0 {
		return err
	}
	a.log.Info("old cluster keys deleted", "count", n)
	return a.recordHeldKeys(ctx)
}
