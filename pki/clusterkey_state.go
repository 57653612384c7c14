// SPDX-License-Identifier: Apache-2.0

package pki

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
	keysBucket      = ledger.Prefix + "keys"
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

// keyHolder lists the keys that a member has.
type keyHolder struct {
	Format int      `json:"format"`
	Keys   []string `json:"keys"`
}

func decodeKeyState(raw []byte) (keyState, error) {
	s := keyState{Format: keysFormat}
	if raw == nil {
		return s, nil
	}
	if err := json.Unmarshal(raw, &s); err != nil {
		return s, fmt.Errorf("decode the state of the cluster key: %w", err)
	}
	if s.Format != keysFormat {
		return s, fmt.Errorf("%w: the state of the cluster key has format %d, this version reads %d", ErrFormat, s.Format, keysFormat)
	}
	return s, nil
}

func decodeKeyHolder(raw []byte) (keyHolder, error) {
	h := keyHolder{Format: keysFormat}
	if raw == nil {
		return h, nil
	}
	if err := json.Unmarshal(raw, &h); err != nil {
		return h, fmt.Errorf("decode a member's list of cluster keys: %w", err)
	}
	return h, nil // of a newer format the known fields are enough
}

// keyState returns the decoded state, and its value in the ledger.
func (a *Authority) keyState(ctx context.Context) (keyState, []byte, error) {
	raw, err := a.config.Ledger.Get(ctx, keysBucket, []byte(keyStateKey))
	if err != nil {
		return keyState{}, nil, fmt.Errorf("read the state of the cluster key: %w", err)
	}
	s, err := decodeKeyState(raw)
	return s, raw, err
}

// op replaces the old value by this state.
func (s keyState) op(old []byte) Op {
	op := Op{Bucket: keysBucket, Key: []byte(keyStateKey), Value: mustMarshal(s), If: Equals, Old: old}
	if old == nil {
		op.If = Absent
	}
	return op
}

func mustMarshal(v any) []byte {
	raw, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("pki: encode %T: %v", v, err)) // JSON can encode all of its fields
	}
	return raw
}

// keyHolders returns the recorded keys of each member.
func (a *Authority) keyHolders(ctx context.Context) (map[uint64]keyHolder, error) {
	items, err := a.config.Ledger.List(ctx, keysBucket, []byte(keyHolderPrefix))
	if err != nil {
		return nil, fmt.Errorf("read which members have the cluster key: %w", err)
	}
	return decodeKeyHolders(items)
}

func decodeKeyHolders(items []Item) (map[uint64]keyHolder, error) {
	out := make(map[uint64]keyHolder)
	for _, item := range items {
		id, err := strconv.ParseUint(string(bytes.TrimPrefix(item.Key, []byte(keyHolderPrefix))), 16, 64)
		if err != nil {
			continue // not ours
		}
		if out[id], err = decodeKeyHolder(item.Value); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (a *Authority) memberIDs() []uint64 {
	if a.config.Members == nil {
		return []uint64{a.config.MemberID}
	}
	return a.config.Members()
}

// membersWithoutKey returns the members that have not recorded the key.
func membersWithoutKey(key string, members []uint64, holders map[uint64]keyHolder) []uint64 {
	var missing []uint64
	for _, m := range members {
		if !slices.Contains(holders[m].Keys, key) {
			missing = append(missing, m)
		}
	}
	return missing
}

// ExportClusterKey returns the contents of a cluster.key with the key in use, and
// the key's id. The error is ErrLocked if this member has no key. The caller calls
// ConfirmExport when the key is stored safely.
func (a *Authority) ExportClusterKey(ctx context.Context) (text []byte, id string, err error) {
	if err := a.refreshCA(ctx); err != nil {
		return nil, "", err
	}
	k, err := a.clusterKey()
	if err != nil {
		return nil, "", err
	}
	return keyring{k}.encode(nil), k.ID(), nil
}

// ConfirmExport records that the key was exported.
func (a *Authority) ConfirmExport(ctx context.Context, id string) error {
	if now := a.ca().record.clusterKeyID(); id != now {
		return fmt.Errorf("%w: key %s was exported, but the CA is now sealed with %s; export again", ErrClusterKey, id, now)
	}
	err := a.updateKeyState(ctx, func(s *keyState) error {
		s.Exported = &keyExport{Key: id, At: time.Now().UTC().Truncate(time.Second), By: hexid.Padded(a.config.MemberID)}
		return nil
	})
	if err == nil {
		a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key exported", Detail: "key " + id})
	}
	return err
}

func (a *Authority) updateKeyState(ctx context.Context, change func(*keyState) error, more ...Op) error {
	for range ledger.MaxAttempts {
		s, raw, err := a.keyState(ctx)
		if err != nil {
			return err
		}
		if err := change(&s); err != nil {
			return err
		}
		op := s.op(raw)
		if bytes.Equal(op.Value, raw) && len(more) == 0 {
			return nil
		}
		done, err := a.config.Ledger.Commit(ctx, append([]Op{op}, more...))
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
	PlainFile       bool     // the credential's key is in Dir as well
	StaleCredential bool     // the credential is an old key, which seals the new one
	Exported        bool     // Key was exported
	Next            string   // the key that members are fetching, to replace Key
	Previous        string   // the replaced key, until all members have Key
	Missing         []uint64 // members that lack Next, or else Key
}

// ClusterKeyStatus returns the state of the cluster key from this member's replica.
func (a *Authority) ClusterKeyStatus() ClusterKeyStatus {
	h, key := a.keyStore.state.Load(), a.ca().record.clusterKeyID()
	status := ClusterKeyStatus{Key: key, Locked: a.Locked(), Credential: len(h.credential) > 0, PlainFile: h.plainFile}
	if status.Credential {
		_, has := h.credential.byID(key)
		status.StaleCredential = !has
	}
	if a.config.Replica == nil {
		return status
	}
	raw, err := a.config.Replica.Get(keysBucket, []byte(keyStateKey))
	items, listErr := a.config.Replica.List(keysBucket, []byte(keyHolderPrefix))
	s, stateErr := decodeKeyState(raw)
	holders, holdersErr := decodeKeyHolders(items)
	if errors.Join(err, listErr, stateErr, holdersErr) != nil {
		return status // Run logs the error
	}
	status.Exported = s.Exported != nil && s.Exported.Key == key
	status.Next, status.Previous = s.Next, s.Previous
	switch {
	case s.Next != "":
		status.Missing = membersWithoutKey(s.Next, a.memberIDs(), holders)
	case s.Previous != "":
		status.Missing = membersWithoutKey(key, a.memberIDs(), holders)
	}
	return status
}
