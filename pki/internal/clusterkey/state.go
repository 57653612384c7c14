// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// The ledger records the state of the cluster keys, but none of the keys:
//
//	pki/keys  state        -> keyState: the progress of a rotation
//	pki/keys  member/<id>  -> keyHolder: the keys that a member has saved
//
// The sealed keys themselves name the cluster key that is in use.
const (
	// Bucket is the ledger's bucket of this package.
	Bucket          = ledger.Prefix + "keys"
	keyStateKey     = "state"
	keyHolderPrefix = "member/"
	keysFormat      = 1
)

// keyState is the progress of a cluster key rotation, by key ids:
//
//	idle ── Next is set ── the CA is sealed with it, the old key is Previous ── idle
//	        members fetch it                         absent members fetch it
type keyState struct {
	Format   int        `json:"format"`
	Next     string     `json:"next,omitempty"`
	Previous string     `json:"previous,omitempty"`
	Exported *keyExport `json:"exported,omitempty"`
}

type keyExport struct {
	Key string    `json:"key"`
	At  time.Time `json:"at"`
	By  string    `json:"by,omitempty"` // member id
}

type keyHolder struct {
	Format int      `json:"format"`
	Keys   []string `json:"keys"`
}

func decodeKeyState(raw []byte) (keyState, error) {
	s := keyState{Format: keysFormat}
	if raw == nil {
		return s, nil
	}
	err := ledger.Decode("the state of the cluster key", raw, &s, &s.Format, keysFormat)
	return s, err
}

// keyState returns the decoded state, and its value in the ledger.
func (k *Keeper) keyState(ctx context.Context) (keyState, []byte, error) {
	raw, err := k.config.Ledger.Get(ctx, Bucket, []byte(keyStateKey))
	if err != nil {
		return keyState{}, nil, fmt.Errorf("read the state of the cluster key: %w", err)
	}
	s, err := decodeKeyState(raw)
	return s, raw, err
}

func (k *Keeper) keyHolders(ctx context.Context) (map[uint64]keyHolder, error) {
	items, err := k.config.Ledger.List(ctx, Bucket, []byte(keyHolderPrefix))
	if err != nil {
		return nil, fmt.Errorf("read which members have the cluster key: %w", err)
	}
	return decodeKeyHolders(items)
}

func decodeKeyHolders(items []ledger.Item) (map[uint64]keyHolder, error) {
	out := make(map[uint64]keyHolder)
	for _, item := range items {
		id, err := strconv.ParseUint(string(bytes.TrimPrefix(item.Key, []byte(keyHolderPrefix))), 16, 64)
		if err != nil {
			continue // not ours
		}
		var h keyHolder // of a newer format the known fields are enough
		if err := json.Unmarshal(item.Value, &h); err != nil {
			return nil, fmt.Errorf("decode a member's list of cluster keys: %w", err)
		}
		out[id] = h
	}
	return out, nil
}

// lacking returns the current members that have not recorded the key in the ledger.
func (k *Keeper) lacking(ctx context.Context, key string) ([]uint64, error) {
	holders, err := k.keyHolders(ctx)
	return membersWithoutKey(key, k.config.Members(), holders), err
}

func membersWithoutKey(key string, members []uint64, holders map[uint64]keyHolder) []uint64 {
	var missing []uint64
	for _, m := range members {
		if !slices.Contains(holders[m].Keys, key) {
			missing = append(missing, m)
		}
	}
	return missing
}

// Export returns the contents of a cluster.key with the key in use, and its ID.
func (k *Keeper) Export(ctx context.Context) (text []byte, id string, err error) {
	if err := k.config.CA.Refresh(ctx); err != nil {
		return nil, "", err
	}
	key, err := k.Key()
	if err != nil {
		return nil, "", err
	}
	return Ring{key}.Encode(nil), key.ID(), nil
}

// ConfirmExport records that the key was exported.
func (k *Keeper) ConfirmExport(ctx context.Context, id string) error {
	if now := k.currentID(); id != now {
		return fmt.Errorf("%w: key %s was exported, but the CA is now sealed with %s; export again", ErrClusterKey, id, now)
	}
	err := k.updateKeyState(ctx, func(s *keyState) error {
		s.Exported = &keyExport{Key: id, At: time.Now().UTC().Truncate(time.Second), By: hexid.Padded(k.config.MemberID)}
		return nil
	})
	if err == nil {
		k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key exported", Detail: "key " + id})
	}
	return err
}

func (k *Keeper) updateKeyState(ctx context.Context, change func(*keyState) error, more ...ledger.Op) error {
	for range ledger.MaxAttempts {
		s, raw, err := k.keyState(ctx)
		if err != nil {
			return err
		}
		if err := change(&s); err != nil {
			return err
		}
		op := ledger.Swap(Bucket, []byte(keyStateKey), raw, ledger.Encode(s))
		if bytes.Equal(op.Value, raw) && len(more) == 0 {
			return nil
		}
		done, err := k.config.Ledger.Commit(ctx, append([]ledger.Op{op}, more...))
		if err != nil {
			return fmt.Errorf("record the state of the cluster key: %w", err)
		}
		if done {
			return nil
		}
		if len(more) > 0 {
			return ledger.ErrConflict
		}
	}
	return ledger.ErrConflict
}

// ClusterKeyStatus is the state of the cluster key as this member knows it.
type ClusterKeyStatus struct {
	Key             string   // id of the key that seals the CA
	Locked          error    // why this member cannot issue certificates; nil: it can
	Credential      bool     // systemd provides this member's key
	PlainFile       bool     // the credential's key is on the disk as well
	StaleCredential bool     // the credential is an old key, which seals the new one
	Exported        bool     // Key was exported
	Next            string   // the key that members are fetching, to replace Key
	Previous        string   // the replaced key, until all members have Key
	Missing         []uint64 // members that lack Next, or else Key
}

// Status returns the state of the cluster key from this member's replica.
func (k *Keeper) Status() ClusterKeyStatus {
	h, key := k.config.Store.state.Load(), k.currentID()
	status := ClusterKeyStatus{Key: key, Locked: k.locked(), Credential: len(h.credential) > 0, PlainFile: h.plainFile}
	if status.Credential {
		_, has := h.credential.ByID(key)
		status.StaleCredential = !has
	}
	if k.config.Replica == nil {
		return status
	}
	raw, err := k.config.Replica.Get(Bucket, []byte(keyStateKey))
	items, listErr := k.config.Replica.List(Bucket, []byte(keyHolderPrefix))
	s, stateErr := decodeKeyState(raw)
	holders, holdersErr := decodeKeyHolders(items)
	if errors.Join(err, listErr, stateErr, holdersErr) != nil {
		return status // Run logs the error
	}
	status.Exported = s.Exported != nil && s.Exported.Key == key
	status.Next, status.Previous = s.Next, s.Previous
	switch {
	case s.Next != "":
		status.Missing = membersWithoutKey(s.Next, k.config.Members(), holders)
	case s.Previous != "":
		raw, _ := k.config.Replica.Get(ledger.CABucket, []byte(ledger.CAKey)) // Decode then fails
		if record, err := k.config.CA.Decode(raw); err == nil {
			key = record.KeyID // this member may be the one that lacks it
		}
		status.Missing = membersWithoutKey(key, k.config.Members(), holders)
	}
	return status
}
