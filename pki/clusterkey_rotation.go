// SPDX-License-Identifier: Apache-2.0

package pki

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

// RotateClusterKey replaces the cluster key. It creates a key, waits until the other
// members have fetched it, and seals the CA with it. Run of each member deletes the
// old key when all have the new one.
//
// After the timeout a majority of the members is enough; the others fetch the key
// when they return. An interrupted rotation is continued by the next call, at any
// member that has the new key.
//
// The error is ErrClusterKeyRotation if the last rotation is not complete or too few
// members have the key, and ErrLocked if this member is locked.
func (a *Authority) RotateClusterKey(ctx context.Context, timeout time.Duration) (ClusterKeyRotation, error) {
	a.keyRotationMu.Lock()
	defer a.keyRotationMu.Unlock()
	if err := a.refreshCA(ctx); err != nil {
		return ClusterKeyRotation{}, err
	}
	if err := a.Locked(); err != nil {
		return ClusterKeyRotation{}, err
	}
	r, err := a.beginKeyRotation(ctx)
	if err != nil {
		return r, err
	}
	if err := a.recordHeldKeys(ctx); err != nil {
		return r, err
	}
	if r.Missing, err = a.awaitKeyHolders(ctx, r.New, timeout); err != nil {
		return r, err
	}
	if all := len(a.memberIDs()); 2*len(r.Missing) >= all {
		return r, fmt.Errorf("%w: only %d of %d members have cluster key %s, these do not: %s; nothing is sealed with it yet: start them and repeat the command",
			ErrClusterKeyRotation, all-len(r.Missing), all, r.New, hexIDs(r.Missing))
	}
	if err := a.resealCA(ctx, r); err != nil {
		return r, err
	}
	r.Sealed = true
	a.wakeKeySync()
	return r, nil
}

// beginKeyRotation creates a key, saves it in the key store, and then names it in
// the ledger.
func (a *Authority) beginKeyRotation(ctx context.Context) (ClusterKeyRotation, error) {
	r := ClusterKeyRotation{Old: a.ca().record.clusterKeyID()}
	s, _, err := a.keyState(ctx)
	if err != nil {
		return r, err
	}
	if s.Previous != "" {
		holders, err := a.keyHolders(ctx)
		if err != nil {
			return r, err
		}
		if missing := membersWithoutKey(r.Old, a.memberIDs(), holders); len(missing) > 0 {
			return r, fmt.Errorf("%w: %s does not have cluster key %s yet, which replaced %s: unlock or start that member, or remove it",
				ErrClusterKeyRotation, hexIDs(missing), r.Old, s.Previous)
		}
	}
	if s.Next != "" {
		r.New = s.Next
		if err := a.ensureClusterKey(ctx, s.Next); err == nil {
			return r, nil
		}
		if lost, err := a.noMemberHas(ctx, s.Next); err != nil || !lost {
			return r, errors.Join(fmt.Errorf("%w: another member began the rotation to cluster key %s and has that key: start that member, or run the command there",
				ErrClusterKeyRotation, s.Next), err)
		}
	}
	next, err := generateClusterKey()
	if err != nil {
		return r, err
	}
	if err := a.keyStore.add(next); err != nil {
		return r, err
	}
	r.New = next.ID()
	expected := s.Next
	err = a.updateKeyState(ctx, func(s *keyState) error {
		if s.Next != expected {
			return fmt.Errorf("%w: another member began a rotation at the same time", ErrClusterKeyRotation)
		}
		s.Next, s.Previous = r.New, ""
		return nil
	})
	if err == nil {
		a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key created", Detail: fmt.Sprintf("key %s, to replace %s", r.New, r.Old)})
	}
	return r, err
}

// noMemberHas reports whether no member has recorded the key. Nothing is sealed with
// such a key.
func (a *Authority) noMemberHas(ctx context.Context, key string) (bool, error) {
	holders, err := a.keyHolders(ctx)
	return err == nil && len(membersWithoutKey(key, a.memberIDs(), holders)) == len(a.memberIDs()), err
}

// awaitKeyHolders waits until all members have the key or the timeout expires, and
// returns those that lack it.
func (a *Authority) awaitKeyHolders(ctx context.Context, key string, timeout time.Duration) (missing []uint64, err error) {
	expired := time.NewTimer(timeout)
	defer expired.Stop()
	for {
		changed := ledger.Changed(a.config.Replica, keysBucket)
		holders, err := a.keyHolders(ctx)
		if err != nil {
			return nil, err
		}
		if missing = membersWithoutKey(key, a.memberIDs(), holders); len(missing) == 0 {
			return nil, nil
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
func (a *Authority) resealCA(ctx context.Context, r ClusterKeyRotation) error {
	for range ledger.MaxAttempts {
		if err := a.refreshCA(ctx); err != nil {
			return err
		}
		if a.ca().record.clusterKeyID() == r.New {
			return nil // an earlier attempt, whose answer was lost
		}
		ops, err := a.resealOps(ctx, r.New)
		if err != nil {
			return err
		}
		err = a.updateKeyState(ctx, func(s *keyState) error {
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
		a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "CA sealed with a new cluster key", Detail: fmt.Sprintf("key %s instead of %s", r.New, r.Old)})
		return a.refreshCA(ctx)
	}
	return ledger.ErrConflict
}

// resealOps returns the operations that seal all of the CA's keys with another
// cluster key.
func (a *Authority) resealOps(ctx context.Context, id string) ([]Op, error) {
	ring := a.keyStore.ring()
	to, has := ring.byID(id)
	if !has {
		return nil, fmt.Errorf("%w: this member no longer has cluster key %s", ErrClusterKeyRotation, id)
	}
	items, err := a.config.Ledger.List(ctx, ledger.CABucket, nil)
	if err != nil {
		return nil, fmt.Errorf("read the CA from the ledger: %w", err)
	}
	var ops []Op
	for _, item := range items {
		value, err := reseal(item.Value, string(item.Key) == ledger.CAKey, ring, to)
		if err != nil {
			return nil, fmt.Errorf("reseal %s: %w", item.Key, err)
		}
		if value != nil {
			ops = append(ops, Op{Bucket: ledger.CABucket, Key: item.Key, Value: value, If: Equals, Old: item.Value})
		}
	}
	return ops, nil
}

// clusterKeyID returns the id of the cluster key that sealed the record.
func (r caRecord) clusterKeyID() string {
	if len(r.IntermediateKey) < sealHeaderSize {
		return ""
	}
	return fmt.Sprintf("%x", r.IntermediateKey[1:sealHeaderSize])
}

func hexIDs(members []uint64) string {
	var ids []string
	for _, m := range members {
		ids = append(ids, hexid.Padded(m))
	}
	return strings.Join(slices.Compact(ids), ", ")
}

// sealedRoles are the roles of the keys in the CA's bucket.
var sealedRoles = []string{roleRoot, roleIntermediate}

// reseal returns the JSON object with every sealed key in it sealed with another
// cluster key, or nil if there is none. It finds sealed keys by their format, not by
// field names: a field that a newer version added must not stay sealed with a key
// that is about to be deleted. With record it also increases the version of the CA's
// record.
func reseal(raw []byte, record bool, ring keyring, to clusterKey) ([]byte, error) {
	var fields map[string]any
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber() // large numbers would lose digits
	if err := decoder.Decode(&fields); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	r := resealer{ring: ring, to: to}
	if _, err := r.value(fields); err != nil || r.count == 0 {
		return nil, err
	}
	if record {
		known, err := decodeCA(raw)
		if err != nil {
			return nil, err
		}
		fields["version"] = known.Version + 1
	}
	return json.Marshal(fields)
}

type resealer struct {
	ring  keyring
	to    clusterKey
	count int
}

// value reseals the strings in a JSON value. It changes objects and lists in place.
func (r *resealer) value(v any) (_ any, err error) {
	switch v := v.(type) {
	case map[string]any:
		for k, each := range v {
			if v[k], err = r.value(each); err != nil {
				return nil, fmt.Errorf("%s: %w", k, err)
			}
		}
	case []any:
		for i, each := range v {
			if v[i], err = r.value(each); err != nil {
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
	by, err := r.ring.keyFor("key", sealed)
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
	return "", fmt.Errorf("%w: it is damaged, or has a role that this version does not know", ErrSealed)
}
