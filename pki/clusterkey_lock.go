// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// A member that cannot open the CA's private keys is locked: it serves data and
// verifies certificates, but issues none. Either an administrator locked it, or its
// cluster key is missing, damaged or another one. Unlock ends both without a
// restart.

func (a *Authority) logCAState() {
	a.updateLockedMetric()
	if why := a.Locked(); why != nil {
		a.log.Warn("CA locked: this member serves data, but issues no certificates until it has the cluster key (cleatctl ca unlock)", "cause", why)
	}
	if h := a.keyStore.state.Load(); h.plainFile {
		a.log.Warn("systemd provides the cluster key, but the disk has it as well: run cleatctl ca key seal", "file", a.config.keyPath())
	}
}

// keepIdentityWhileLocked makes a locked member use the certificate that it has, if
// other members accept it.
func (a *Authority) keepIdentityWhileLocked(id *identity, locked error, reason string) error {
	if id != nil {
		leaf := id.certificate.Leaf
		err := a.verify(leaf, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
		if err == nil {
			err = a.checkMember(leaf)
		}
		if err == nil {
			a.log.Warn("certificate not replaced: the CA is locked", "because", reason)
			due := *id
			due.renewAt = time.Now()
			a.useIdentity(&due)
			return nil
		}
	}
	return fmt.Errorf("this member has no valid certificate and cannot issue one: %s: %w", reason, withKeyAdvice(locked))
}

// Locked returns why this member cannot issue certificates: ErrLocked, ErrClusterKey
// or ErrSealed. Nil means that it can.
func (a *Authority) Locked() error { return a.ca().locked }

// Lock makes this member stop issuing certificates until Unlock is called, also
// after a restart. With remove it also deletes the cluster key from Dir; the error
// is ErrLastClusterKey unless the key was exported or another member has it.
// Signatures that have begun are completed.
func (a *Authority) Lock(ctx context.Context, remove bool) error {
	if remove {
		if err := a.checkKeyRemoval(ctx); err != nil {
			return err
		}
	}
	if err := a.keyStore.lock(remove); err != nil {
		return fmt.Errorf("lock the CA: %w", err)
	}
	if err := a.reopenCA(); err != nil {
		return err
	}
	what := "CA locked"
	if remove {
		what += ", cluster key removed"
	}
	a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: what, Detail: "the member serves data, but issues no certificates"})
	a.wakeKeySync()
	return nil
}

// checkKeyRemoval refuses to remove the last known copy of the cluster key.
func (a *Authority) checkKeyRemoval(ctx context.Context) error {
	if len(a.keyStore.state.Load().credential) > 0 {
		return fmt.Errorf("%w: systemd provides it as a credential; remove it from the unit instead", ErrLastClusterKey)
	}
	s, _, err := a.keyState(ctx)
	if err != nil {
		return err
	}
	id := a.ca().record.clusterKeyID()
	if s.Exported != nil && s.Exported.Key == id {
		return nil
	}
	holders, err := a.keyHolders(ctx)
	if err != nil {
		return err
	}
	for _, member := range a.memberIDs() {
		if member != a.config.MemberID && slices.Contains(holders[member].Keys, id) {
			return nil
		}
	}
	return fmt.Errorf("%w: cluster key %s was not exported and no other member has it: cleatctl ca key export FILE first", ErrLastClusterKey, id)
}

// RemovePlainKey deletes the cluster key from Dir. The error is ErrLastClusterKey
// unless systemd provides the key as a credential.
func (a *Authority) RemovePlainKey(ctx context.Context) error {
	if err := a.Locked(); err != nil {
		return err
	}
	id := a.ca().record.clusterKeyID()
	if _, has := a.keyStore.state.Load().credential.byID(id); !has {
		return fmt.Errorf("%w: this member has no systemd credential with cluster key %s", ErrLastClusterKey, id)
	}
	if err := a.keyStore.removePlain(); err != nil {
		return err
	}
	a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "cluster key removed from the data directory", Detail: "systemd provides key " + id})
	return nil
}

// Unlock opens the CA with the keys in the contents of a cluster.key, which it saves
// in Dir; without contents, with the keys that are there. The error is ErrClusterKey
// or ErrSealed if they do not open the CA; then nothing has changed.
func (a *Authority) Unlock(ctx context.Context, keys []byte) error {
	var given keyring
	if len(keys) > 0 {
		var err error
		if given, err = decodeKeyring(keys, a.keyStore.load().credential); err != nil {
			return err
		}
	}
	// The CA may have been sealed with another key while this member was locked.
	// Without a quorum the record that this member has must do.
	record := a.ca().record
	if raw, err := a.config.Ledger.Get(ctx, ledger.CABucket, []byte(ledger.CAKey)); err == nil && raw != nil {
		if newest, err := decodeCA(raw); err == nil {
			record = newest
		}
	}
	err := a.keyStore.unlock(given, func(r keyring) error {
		_, err := record.openWith(a.config.Ledger, r)
		return err
	})
	if err != nil {
		return err
	}
	if err := a.reopenCA(); err != nil {
		return err
	}
	a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "CA unlocked", Detail: "with cluster key " + record.clusterKeyID()})
	if err := a.refreshCA(ctx); err != nil {
		a.log.Warn("CA unlocked, but not yet compared with the cluster's", "err", err)
	}
	a.wakeKeySync()
	return nil
}

// reopenCA opens the CA again after this member's keys have changed.
func (a *Authority) reopenCA() error {
	a.saveMu.Lock()
	defer a.saveMu.Unlock()
	i, err := a.ca().record.open(a.config)
	if err != nil {
		return err
	}
	a.issuer.Store(i)
	a.updateLockedMetric()
	a.renewalChanged.send()
	return nil
}

func (a *Authority) updateLockedMetric() {
	locked := 0.0
	if a.Locked() != nil {
		locked = 1
	}
	a.metrics.locked.Set(locked)
}

// lockCause returns the reason if a member is locked because of err or its key
// store, and nil for any other error.
func lockCause(h *keyStoreState, err error) error {
	switch {
	case h.err != nil:
		return h.err
	case errors.Is(err, ErrClusterKey), errors.Is(err, ErrSealed):
		return err
	}
	return nil
}

// clusterKey returns the key that seals the CA now. The error says why there is
// none.
func (a *Authority) clusterKey() (clusterKey, error) {
	if err := a.Locked(); err != nil {
		return clusterKey{}, err
	}
	k, has := a.keyStore.ring().byID(a.ca().record.clusterKeyID())
	if !has {
		return k, fmt.Errorf("%w: it was locked just now", ErrLocked)
	}
	return k, nil
}
