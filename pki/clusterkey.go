// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
)

// A member that cannot open the CA's private keys is locked: it serves data and
// verifies certificates, but issues none. Either an administrator locked it, or its
// cluster key is missing, corrupt or another one. Unlock resolves both without a
// restart.

type (
	// ClusterKeyStatus is the state of the cluster key as this member knows it.
	ClusterKeyStatus = clusterkey.ClusterKeyStatus
	// ClusterKeyRequest is a member's request to another one for a cluster key.
	ClusterKeyRequest = clusterkey.ClusterKeyRequest
	// ClusterKeyRotation is the progress of a cluster key rotation.
	ClusterKeyRotation = clusterkey.ClusterKeyRotation
)

// Locked returns why this member cannot issue certificates: ErrLocked, ErrClusterKey
// or ErrSealed. Nil means that it can.
func (a *Authority) Locked() error { return a.ca().locked }

// Lock makes this member stop issuing certificates until Unlock is called, also
// after a restart. With remove it also deletes the cluster key from Dir; the error
// is ErrLastClusterKey unless the key was exported or another member has it.
// Signatures that have begun are completed.
func (a *Authority) Lock(ctx context.Context, remove bool) error {
	return a.keys.Lock(ctx, remove)
}

// RemovePlainKey deletes the cluster key from Dir. The error is ErrLastClusterKey
// unless systemd provides the key as a credential.
func (a *Authority) RemovePlainKey(ctx context.Context) error {
	return a.keys.RemovePlain(ctx)
}

// Unlock opens the CA with the keys in the contents of a cluster.key, which it saves
// in Dir; without contents, with the keys that are there. The error is ErrClusterKey
// or ErrSealed if they do not open the CA; then nothing has changed.
func (a *Authority) Unlock(ctx context.Context, keys []byte) error {
	return a.keys.Unlock(ctx, keys)
}

// ExportClusterKey returns the contents of a cluster.key with the key in use, and
// the key's id. The error is ErrLocked if this member has no key. The caller calls
// ConfirmExport when the key is stored safely.
func (a *Authority) ExportClusterKey(ctx context.Context) (text []byte, id string, err error) {
	return a.keys.Export(ctx)
}

// ConfirmExport records that the key was exported.
func (a *Authority) ConfirmExport(ctx context.Context, id string) error {
	return a.keys.ConfirmExport(ctx, id)
}

// ClusterKeyStatus returns the state of the cluster key from this member's replica.
func (a *Authority) ClusterKeyStatus() ClusterKeyStatus {
	return a.keys.Status()
}

// ShareClusterKey returns a key that is in use, or about to be, sealed with one that
// the requesting member has. A stolen member certificate without a cluster key
// therefore gets no key. The caller has checked that the member belongs to the
// cluster. The error is ErrLocked, ErrClusterKey or the ledger's.
func (a *Authority) ShareClusterKey(ctx context.Context, member uint64, r ClusterKeyRequest) ([]byte, error) {
	return a.keys.Share(ctx, member, r)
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
	return a.keys.Rotate(ctx, timeout)
}

func (a *Authority) logCAState() {
	if why := a.Locked(); why != nil {
		a.log.Warn("CA locked: this member serves data, but issues no certificates until it has the cluster key (cleatctl ca unlock)", "cause", why)
	}
	if path, plain := a.config.keyStore.PlainFile(); plain {
		a.log.Warn("systemd provides the cluster key, but the disk has it as well: run cleatctl ca key seal", "file", path)
	}
}
