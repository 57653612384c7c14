// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"cmp"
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

const (
	minRetry = time.Second
	maxRetry = time.Minute
	// maxQuietRetry is the longest retry delay at which failures are logged at debug
	// level only.
	maxQuietRetry = 4 * time.Second
)

// ClusterKeyRequest is a member's request to another one for a cluster key.
type ClusterKeyRequest struct {
	Want string   // key id
	Have []string // ids of the keys that the requesting member has
}

// Share returns the current or the next key, sealed with one that the requesting member
// has. A stolen member certificate without a cluster key therefore gets no key.
func (k *Keeper) Share(ctx context.Context, member uint64, r ClusterKeyRequest) ([]byte, error) {
	ring := k.config.Store.Ring()
	if len(ring) == 0 {
		return nil, k.config.Store.state.Load().err
	}
	s, _, err := k.keyState(ctx)
	if err != nil {
		return nil, err
	}
	if err := k.config.CA.Refresh(ctx); err != nil {
		return nil, err
	}
	if r.Want == "" || r.Want != s.Next && r.Want != k.currentID() {
		return nil, fmt.Errorf("%w: key %q is neither the current nor the next one", ErrClusterKey, r.Want)
	}
	wanted, has := ring.ByID(r.Want)
	if !has {
		return nil, fmt.Errorf("%w: this member does not have key %s either", ErrClusterKey, r.Want)
	}
	for _, id := range r.Have {
		if by, has := ring.ByID(id); has && id != r.Want {
			k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key sent to another member", Subject: member, Detail: fmt.Sprintf("key %s, sealed with %s", r.Want, id)})
			return by.sealBytes(roleClusterKey, wanted.secret), nil
		}
	}
	return nil, fmt.Errorf("%w: member %s has no key in common with this one", ErrClusterKey, hexid.Padded(member))
}

// ensure saves the key in this member's key store; it fetches it from
// another member if necessary.
func (k *Keeper) ensure(ctx context.Context, id string) error {
	ring := k.config.Store.Ring()
	if _, has := ring.ByID(id); has {
		return nil
	}
	if len(ring) == 0 {
		return k.config.Store.state.Load().err
	}
	if k.config.Fetch == nil {
		return fmt.Errorf("%w: this member lacks key %s and has no other member to fetch it from", ErrClusterKey, id)
	}
	sealed, err := k.config.Fetch(ctx, ClusterKeyRequest{Want: id, Have: ring.IDs()})
	if err != nil {
		return fmt.Errorf("fetch cluster key %s: %w", id, err)
	}
	key, err := ring.unsealKey(sealed)
	if err != nil {
		return fmt.Errorf("cluster key %s from another member: %w", id, err)
	}
	if key.ID() != id {
		return fmt.Errorf("%w: requested key %s, another member sent %s", ErrClusterKey, id, key.ID())
	}
	if err := k.config.Store.Add(key); err != nil {
		return err
	}
	k.config.Logger.Info("cluster key received", "key", id)
	return nil
}

func (k *Keeper) wake() {
	select {
	case k.syncPending <- struct{}{}:
	default: // a signal is pending
	}
}

// Run fetches the keys that the ledger names, records which keys this member
// has, and deletes old ones, until ctx is done.
func (k *Keeper) Run(ctx context.Context) {
	retry := backoff.Delay{Min: minRetry, Max: maxRetry}
	for {
		keys, ca := ledger.Changed(k.config.Replica, Bucket), ledger.Changed(k.config.Replica, ledger.CABucket)
		err := k.syncOnce(ctx)
		var again <-chan time.Time
		if errors.Is(err, errOldKeyNeeded) {
			retry.Reset()
			again = time.After(maxRetry) // neither bucket changes at a removal or a token's expiry
		} else if err != nil && ctx.Err() == nil {
			delay := retry.Next()
			level := slog.LevelDebug // a starting member has no leader yet
			if delay > maxQuietRetry {
				level = slog.LevelWarn
			}
			k.config.Logger.Log(ctx, level, "cluster key synchronization failed; retrying", "err", err, "retry_in", delay)
			again = time.After(delay)
		} else {
			retry.Reset()
		}
		select {
		case <-ctx.Done():
			return
		case <-keys:
		case <-ca:
		case <-k.syncPending:
		case <-again:
		}
	}
}

func (k *Keeper) syncOnce(ctx context.Context) error {
	s, _, err := k.keyState(ctx)
	if err != nil {
		return err
	}
	var fetchErr error
	if len(k.config.Store.Ring()) > 0 {
		fetchErr = k.fetchMissingKeys(ctx, s)
	}
	if err := k.recordHeldKeys(ctx); err != nil {
		return errors.Join(fetchErr, err)
	}
	finishErr := k.finishRotation(ctx, s)
	if errors.Is(finishErr, errOldKeyNeeded) {
		return cmp.Or(fetchErr, finishErr) // a failure takes precedence over the wait
	}
	return errors.Join(fetchErr, finishErr, k.removeOldKeys(ctx))
}

// fetchMissingKeys fetches the keys that this member lacks, and opens the CA with
// them.
func (k *Keeper) fetchMissingKeys(ctx context.Context, s keyState) error {
	if s.Next != "" {
		if err := k.ensure(ctx, s.Next); err != nil {
			return err
		}
	}
	id, err := k.ledgerID(ctx)
	if err != nil || id == "" {
		return err
	}
	if err := k.ensure(ctx, id); err != nil {
		return err
	}
	if k.locked() == nil && k.currentID() == id {
		return nil
	}
	return errors.Join(k.config.CA.Refresh(ctx), k.config.CA.Reopen())
}

// ledgerID returns the ID of the key that seals the cluster's CA, if there is one. At a
// member that lacks this key, currentID is an older one.
func (k *Keeper) ledgerID(ctx context.Context) (string, error) {
	raw, err := k.config.Ledger.Get(ctx, ledger.CABucket, []byte(ledger.CAKey))
	if err != nil || raw == nil {
		return "", err
	}
	record, err := k.config.CA.Decode(raw)
	return record.KeyID, err
}

func (k *Keeper) recordHeldKeys(ctx context.Context) error {
	key := []byte(keyHolderPrefix + hexid.Padded(k.config.MemberID))
	raw, err := k.config.Ledger.Get(ctx, Bucket, key)
	if err != nil {
		return err
	}
	now := ledger.Encode(keyHolder{Format: keysFormat, Keys: append([]string{}, k.config.Store.Ring().IDs()...)})
	if string(raw) == string(now) {
		return nil
	}
	if _, err := k.config.Ledger.Commit(ctx, []ledger.Op{{Bucket: Bucket, Key: key, Value: now}}); err != nil {
		return fmt.Errorf("record which cluster keys this member has: %w", err)
	}
	return nil
}

// errOldKeyNeeded is no failure: the rotation waits for a member or an admitted machine.
var errOldKeyNeeded = errors.New("may need the old cluster key")

// finishRotation completes a rotation in the ledger when all members have the new key.
func (k *Keeper) finishRotation(ctx context.Context, seen keyState) error {
	if seen.Previous == "" || seen.Next != "" {
		return nil
	}
	id, err := k.ledgerID(ctx)
	if err != nil {
		return err
	}
	members := k.config.Members()
	holders, err := k.keyHolders(ctx)
	if err != nil {
		return err
	}
	if len(membersWithoutKey(id, members, holders)) > 0 {
		return errOldKeyNeeded
	}
	if err := k.checkAdmitted(ctx, members, seen.Previous); err != nil {
		return err
	}
	completed := false
	err = k.updateKeyState(ctx, func(s *keyState) error {
		completed = s.Previous == seen.Previous && s.Next == ""
		if completed {
			s.Previous = ""
		}
		return nil
	})
	if err == nil && completed {
		k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: "all members have the cluster key", Detail: "key " + seen.Previous + " is deleted"})
	}
	return err
}

// checkAdmitted returns errOldKeyNeeded while a machine is admitted but not among the members. It
// may have only the previous key, without which no member could send it the new one.
func (k *Keeper) checkAdmitted(ctx context.Context, members []uint64, previous string) error {
	admitted, err := k.config.Admitted(ctx, members)
	if err != nil || len(admitted) == 0 {
		return err
	}
	return fmt.Errorf("%w: %s was admitted but is not a member yet, and %w %s: start that machine, or revoke its token (cleatctl token list)",
		ErrClusterKeyRotation, hexIDs(admitted), errOldKeyNeeded, previous)
}

// removeOldKeys deletes keys that seal nothing any more. It first applies the
// cluster's current CA record, so that the next start can open the record in
// ca.json.
func (k *Keeper) removeOldKeys(ctx context.Context) error {
	if !k.rotationMu.TryLock() {
		return nil // the key store may have a key that the ledger does not name yet
	}
	defer k.rotationMu.Unlock()
	if k.locked() != nil || len(k.config.Store.Ring()) < 2 {
		return nil
	}
	s, _, err := k.keyState(ctx)
	if err != nil || s.Next != "" || s.Previous != "" {
		return err
	}
	if err := k.config.CA.Refresh(ctx); err != nil {
		return err
	}
	n, err := k.config.Store.retain(k.currentID())
	if err != nil || n == 0 {
		return err
	}
	k.config.Logger.Info("old cluster keys deleted", "count", n)
	return k.recordHeldKeys(ctx)
}
