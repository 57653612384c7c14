// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// ClusterKeyRotation is the progress of a cluster key rotation.
type ClusterKeyRotation struct {
	Old, New string   // key ids
	Sealed   bool     // the CA is sealed with New
	Missing  []uint64 // members that lack New
}

// Rotate creates a key, waits until the other members have fetched it, and seals the CA
// with it. After the timeout a majority is enough. The next call continues an
// interrupted rotation.
func (k *Keeper) Rotate(ctx context.Context, timeout time.Duration) (ClusterKeyRotation, error) {
	k.rotationMu.Lock()
	defer k.rotationMu.Unlock()
	if err := k.config.CA.Refresh(ctx); err != nil {
		return ClusterKeyRotation{}, err
	}
	if err := k.locked(); err != nil {
		return ClusterKeyRotation{}, err
	}
	r, err := k.beginRotation(ctx)
	if err != nil {
		return r, err
	}
	if err := k.recordHeldKeys(ctx); err != nil {
		return r, err
	}
	r.Missing, err = k.awaitKeyHolders(ctx, r.New, timeout)
	if err != nil {
		return r, err
	}
	if all := len(k.config.Members()); 2*len(r.Missing) >= all {
		return r, fmt.Errorf("%w: only %d of %d members have cluster key %s, these do not: %s; nothing is sealed with it yet: start them and repeat the command",
			ErrClusterKeyRotation, all-len(r.Missing), all, r.New, hexIDs(r.Missing))
	}
	if err := k.resealCA(ctx, r); err != nil {
		return r, err
	}
	r.Sealed = true
	k.wake()
	return r, nil
}

// beginRotation creates a key, saves it in the key store, and then names it in
// the ledger.
func (k *Keeper) beginRotation(ctx context.Context) (ClusterKeyRotation, error) {
	r := ClusterKeyRotation{Old: k.currentID()}
	s, _, err := k.keyState(ctx)
	if err != nil {
		return r, err
	}
	if s.Previous != "" {
		if err := k.checkAdmitted(ctx, k.config.Members(), s.Previous); err != nil {
			return r, err
		}
		missing, err := k.lacking(ctx, r.Old)
		if err != nil {
			return r, err
		}
		if len(missing) > 0 {
			return r, fmt.Errorf("%w: %s does not have cluster key %s yet, which replaced %s: unlock or start that member, or remove it",
				ErrClusterKeyRotation, hexIDs(missing), r.Old, s.Previous)
		}
	}
	if s.Next != "" {
		r.New = s.Next
		if err := k.ensure(ctx, s.Next); err == nil {
			return r, nil
		}
		// A key that no member has recorded seals nothing, and can be replaced.
		if missing, err := k.lacking(ctx, s.Next); err != nil || len(missing) != len(k.config.Members()) {
			return r, errors.Join(fmt.Errorf("%w: another member began the rotation to cluster key %s and has that key: start that member, or run the command there",
				ErrClusterKeyRotation, s.Next), err)
		}
	}
	next, err := generate()
	if err != nil {
		return r, err
	}
	if err := k.config.Store.Add(next); err != nil {
		return r, err
	}
	r.New = next.ID()
	expected := s.Next
	err = k.updateKeyState(ctx, func(s *keyState) error {
		if s.Next != expected {
			return fmt.Errorf("%w: another member began a rotation at the same time", ErrClusterKeyRotation)
		}
		s.Next, s.Previous = r.New, ""
		return nil
	})
	if err == nil {
		k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key created", Detail: fmt.Sprintf("key %s, to replace %s", r.New, r.Old)})
	}
	return r, err
}

// awaitKeyHolders waits until all members have the key or the timeout expires, and
// returns those that lack it.
func (k *Keeper) awaitKeyHolders(ctx context.Context, key string, timeout time.Duration) (missing []uint64, err error) {
	expired := time.NewTimer(timeout)
	defer expired.Stop()
	for {
		changed := ledger.Changed(k.config.Replica, Bucket)
		missing, err = k.lacking(ctx, key)
		if err != nil || len(missing) == 0 {
			return nil, err
		}
		select {
		case <-ctx.Done():
			return missing, context.Cause(ctx)
		case <-expired.C:
			return missing, nil
		case <-changed:
		}
	}
}

// resealCA seals the CA's keys with the new cluster key. The same commit updates the
// rotation's state, so that the two never differ.
func (k *Keeper) resealCA(ctx context.Context, r ClusterKeyRotation) error {
	for range ledger.MaxAttempts {
		if err := k.config.CA.Refresh(ctx); err != nil {
			return err
		}
		if k.currentID() == r.New {
			return nil // an earlier attempt, whose response was lost
		}
		ops, err := k.resealOps(ctx, r.New)
		if err != nil {
			return err
		}
		err = k.updateKeyState(ctx, func(s *keyState) error {
			if s.Next != r.New {
				return fmt.Errorf("%w: another rotation has begun meanwhile", ErrClusterKeyRotation)
			}
			s.Next, s.Previous = "", r.Old
			return nil
		}, ops...)
		if errors.Is(err, ledger.ErrConflict) {
			continue
		}
		if err != nil {
			return err
		}
		k.config.Audit.Record(ctx, audit.Event{Kind: audit.Keys, Message: "CA sealed with a new cluster key", Detail: fmt.Sprintf("key %s instead of %s", r.New, r.Old)})
		return k.config.CA.Refresh(ctx)
	}
	return ledger.ErrConflict
}

// resealOps returns the operations that seal all of the CA's keys with another
// cluster key.
func (k *Keeper) resealOps(ctx context.Context, id string) ([]ledger.Op, error) {
	ring := k.config.Store.Ring()
	to, has := ring.ByID(id)
	if !has {
		return nil, fmt.Errorf("%w: this member no longer has cluster key %s", ErrClusterKeyRotation, id)
	}
	items, err := k.config.Ledger.List(ctx, ledger.CABucket, nil)
	if err != nil {
		return nil, fmt.Errorf("read the CA from the ledger: %w", err)
	}
	var ops []ledger.Op
	for _, item := range items {
		var decode func([]byte) (Record, error)
		if string(item.Key) == ledger.CAKey {
			decode = k.config.CA.Decode
		}
		value, err := Reseal(item.Value, decode, ring, to)
		if err != nil {
			return nil, fmt.Errorf("reseal %s: %w", item.Key, err)
		}
		if value != nil {
			ops = append(ops, ledger.Op{Bucket: ledger.CABucket, Key: item.Key, Value: value, If: ledger.Equals, Old: item.Value})
		}
	}
	return ops, nil
}

func hexIDs(members []uint64) string {
	return strings.Join(slices.Compact(hexid.Each(hexid.Padded, members)), ", ")
}

// sealedRoles are the roles of the keys in the CA's bucket.
var sealedRoles = []string{RoleRoot, RoleIntermediate}

// Reseal returns the JSON object with every sealed key in it sealed with another
// cluster key, or nil if there is none. It finds sealed keys by their format, not by
// field names: a field that a newer version added must not stay sealed with a key
// that is about to be deleted. If the object is the CA's record, decode is not nil, and
// Reseal also increases the version.
func Reseal(raw []byte, decode func([]byte) (Record, error), ring Ring, to Key) ([]byte, error) {
	var fields map[string]any
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber() // large numbers would lose digits
	if err := decoder.Decode(&fields); err != nil {
		return nil, fmt.Errorf("%w: %w", ledger.ErrFormat, err)
	}
	r := resealer{ring: ring, to: to}
	if _, err := r.value(fields); err != nil || r.count == 0 {
		return nil, err
	}
	if decode != nil {
		known, err := decode(raw)
		if err != nil {
			return nil, err
		}
		fields["version"] = known.Version + 1
	}
	return json.Marshal(fields)
}

type resealer struct {
	ring  Ring
	to    Key
	count int
}

// value reseals the strings in a JSON value. It changes objects and lists in place.
func (r *resealer) value(v any) (_ any, err error) {
	switch v := v.(type) {
	case map[string]any:
		for k, each := range v {
			v[k], err = r.value(each)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", k, err)
			}
		}
	case []any:
		for i, each := range v {
			v[i], err = r.value(each)
			if err != nil {
				return nil, err
			}
		}
	case string:
		return r.text(v)
	}
	return v, nil
}

func (r *resealer) text(v string) (string, error) {
	sealed, err := base64.StdEncoding.DecodeString(v)
	if err != nil {
		return v, nil // not bytes: they are base64 in JSON
	}
	by, err := r.ring.KeyFor("key", sealed)
	if err != nil || by.id == r.to.id {
		return v, nil
	}
	for _, role := range sealedRoles {
		secret, err := by.unsealBytes(role, sealed)
		if err != nil {
			continue
		}
		defer clear(secret)
		r.count++
		return base64.StdEncoding.EncodeToString(r.to.sealBytes(role, secret)), nil
	}
	return "", fmt.Errorf("%w: it is corrupt, or has a role that this version does not know", ErrSealed)
}
