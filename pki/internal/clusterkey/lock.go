// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// Lock makes the keys unavailable until Unlock, and with remove deletes them from the
// disk.
func (k *Keeper) Lock(ctx context.Context, remove bool) error {
	if remove {
		if err := k.checkKeyRemoval(ctx); err != nil {
			return err
		}
	}
	if err := k.config.Store.lock(remove); err != nil {
		return fmt.Errorf("lock the CA: %w", err)
	}
	if err := k.config.CA.Reopen(); err != nil {
		return err
	}
	what := "CA locked"
	if remove {
		what += ", cluster key removed"
	}
	k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: what, Detail: "the member serves data, but issues no certificates"})
	k.wake()
	return nil
}

// checkKeyRemoval refuses to remove the last known copy of the cluster key.
func (k *Keeper) checkKeyRemoval(ctx context.Context) error {
	if len(k.config.Store.state.Load().credential) > 0 {
		return fmt.Errorf("%w: systemd provides it as a credential; remove it from the unit instead", ErrLastClusterKey)
	}
	s, _, err := k.keyState(ctx)
	if err != nil {
		return err
	}
	id := k.currentID()
	if s.Exported != nil && s.Exported.Key == id {
		return nil
	}
	holders, err := k.keyHolders(ctx)
	if err != nil {
		return err
	}
	for _, member := range k.config.Members() {
		if member != k.config.MemberID && slices.Contains(holders[member].Keys, id) {
			return nil
		}
	}
	return fmt.Errorf("%w: cluster key %s was not exported and no other member has it: cleatctl ca key export FILE first", ErrLastClusterKey, id)
}

// RemovePlain deletes the credential's key from the disk.
func (k *Keeper) RemovePlain(ctx context.Context) error {
	if err := k.locked(); err != nil {
		return err
	}
	id := k.currentID()
	if _, has := k.config.Store.state.Load().credential.ByID(id); !has {
		return fmt.Errorf("%w: this member has no systemd credential with cluster key %s", ErrLastClusterKey, id)
	}
	if err := k.config.Store.Add(); err != nil { // other keys stay on the disk, sealed
		return err
	}
	k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key removed from the data directory", Detail: "systemd provides key " + id})
	return nil
}

// Unlock opens the CA with the keys on the disk and the given ones, which it saves.
// Nothing changes if they do not open it.
func (k *Keeper) Unlock(ctx context.Context, keys []byte) error {
	var given Ring
	if len(keys) > 0 {
		var err error
		given, err = Decode(keys, k.config.Store.load().credential)
		if err != nil {
			return err
		}
	}
	// The CA may have been sealed with another key while this member was locked.
	// Without a quorum the record that this member has must do, before the caller gives up.
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	record, _ := k.config.CA.Current() // the CA is expected to be locked
	if raw, err := k.config.Ledger.Get(ctx, ledger.CABucket, []byte(ledger.CAKey)); err == nil && raw != nil {
		if newest, err := k.config.CA.Decode(raw); err == nil {
			record = newest
		}
	}
	if err := k.config.Store.unlock(given, record.Open); err != nil {
		return err
	}
	if err := k.config.CA.Reopen(); err != nil {
		return err
	}
	k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: "CA unlocked", Detail: "with cluster key " + record.KeyID})
	if err := k.config.CA.Refresh(ctx); err != nil {
		k.config.Logger.Warn("CA unlocked, but not yet compared with the cluster's", "err", err)
	}
	k.wake()
	return nil
}
