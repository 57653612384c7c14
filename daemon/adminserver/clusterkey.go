// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"cmp"
	"context"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
)

// How long a rotation of the cluster key waits for members that do not have the
// new key yet.
const (
	defaultKeyRotationTimeout = 10 * time.Second
	maxKeyRotationTimeout     = time.Hour
)

// LockCA removes the cluster key from this member's memory, so that it issues
// nothing.
func (s *Server) LockCA(ctx context.Context, r *admin.LockCARequest) (*admin.LockCAResponse, error) {
	if err := s.config.Authority.Lock(ctx, r.RemoveFile); err != nil {
		return nil, statusError(s.log, "LockCA", err)
	}
	return new(admin.LockCAResponse), nil
}

// UnlockCA gives this member the cluster key again.
func (s *Server) UnlockCA(ctx context.Context, r *admin.UnlockCARequest) (*admin.UnlockCAResponse, error) {
	defer clear(r.Keys)
	if err := s.config.Authority.Unlock(ctx, r.Keys); err != nil {
		return nil, statusError(s.log, "UnlockCA", err)
	}
	return &admin.UnlockCAResponse{Id: s.config.Authority.ClusterKeyStatus().Key}, nil
}

// RotateClusterKey replaces the cluster key.
func (s *Server) RotateClusterKey(ctx context.Context, r *admin.RotateClusterKeyRequest) (*admin.RotateClusterKeyResponse, error) {
	wait := cmp.Or(time.Duration(min(max(r.PatienceSeconds, 0), int64(maxKeyRotationTimeout/time.Second)))*time.Second, defaultKeyRotationTimeout)
	done, err := s.config.Authority.RotateClusterKey(ctx, wait)
	if err != nil {
		return nil, statusError(s.log, "RotateClusterKey", err)
	}
	return &admin.RotateClusterKeyResponse{Old: done.Old, New: done.New, Missing: done.Missing}, nil
}

// ExportClusterKey returns the cluster key.
func (s *Server) ExportClusterKey(ctx context.Context, _ *admin.ExportClusterKeyRequest) (*admin.ExportClusterKeyResponse, error) {
	keys, id, err := s.config.Authority.ExportClusterKey(ctx)
	if err != nil {
		return nil, statusError(s.log, "ExportClusterKey", err)
	}
	return &admin.ExportClusterKeyResponse{Keys: keys, Id: id}, nil
}

// ConfirmExport records that the exported key has been stored.
func (s *Server) ConfirmExport(ctx context.Context, r *admin.ConfirmExportRequest) (*admin.ConfirmExportResponse, error) {
	if err := s.config.Authority.ConfirmExport(ctx, r.Id); err != nil {
		return nil, statusError(s.log, "ConfirmExport", err)
	}
	return new(admin.ConfirmExportResponse), nil
}

// RemovePlainKey removes the key from the data directory where systemd provides it.
func (s *Server) RemovePlainKey(ctx context.Context, _ *admin.RemovePlainKeyRequest) (*admin.RemovePlainKeyResponse, error) {
	if err := s.config.Authority.RemovePlainKey(ctx); err != nil {
		return nil, statusError(s.log, "RemovePlainKey", err)
	}
	return new(admin.RemovePlainKeyResponse), nil
}

func clusterKeyStatus(a *pki.Authority) *admin.ClusterKey {
	k := a.ClusterKeyStatus()
	status := &admin.ClusterKey{
		Id: k.Key, Credential: k.Credential, Plain: k.PlainFile, Stale: k.StaleCredential, Exported: k.Exported,
		Next: k.Next, Previous: k.Previous, Waiting: k.Missing,
	}
	if k.Locked != nil {
		status.Locked = k.Locked.Error()
	}
	return status
}
