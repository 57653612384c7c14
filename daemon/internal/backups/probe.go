// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/internal/objects"
)

// hasStoredNothing reports whether the cluster makes no backups because it needs none.
func (s *Service) hasStoredNothing(ctx context.Context) bool {
	return s.Store.Revision() == 1 && !s.Machine.Loading() && s.Unused != nil && s.Unused(ctx)
}

// probeTargets stands in for the verification of a backup on a cluster that needs none yet. A
// real backup would stay behind as another history if the member then joined a cluster.
func (v *verification) probeTargets(ctx context.Context) error {
	c := v.settings.Config()
	recipients, err := v.recipients(c, snapshotPlace(c))
	switch {
	case err != nil:
		return adviseOnRecipients(err)
	case len(v.ids) > 0 && recipients.IsNone():
		return status.Error(codes.FailedPrecondition,
			`cleat: backup-recipients is "none", so the backups will not be encrypted: `+
				"set it to the identity's public key, then run systemctl reload cleatd")
	case len(v.ids) > 0 && !v.result.IdentityProven:
		return status.Errorf(codes.FailedPrecondition, "cleat: %s", v.result.Warning)
	}
	for _, target := range targets(c) {
		store, err := OpenObjects(c, target)
		if err == nil {
			err = probe(ctx, store)
		}
		if err != nil {
			return status.Errorf(codes.FailedPrecondition, "cleat: backups to %s would fail: %v", target, err)
		}
	}
	v.result.Probed, v.result.Encrypts = targets(c), !recipients.IsNone()
	return v.Send(&v.result)
}

// probe does to a small object what a backup does to its own. Its name is no backup's, so one
// that stays is ignored.
func probe(ctx context.Context, store objects.Store) error {
	name := "cleat-probe-" + rand.Text()
	content := []byte("cleatctl backup verify has written this to test the access. You may delete it.\n")
	if _, err := store.List(ctx, "", ""); err != nil {
		return fmt.Errorf("list: %w", err)
	}
	if err := store.Put(ctx, name, bytes.NewReader(content), int64(len(content))); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	var read bytes.Buffer
	err, removed := store.Get(ctx, name, &read), store.Remove(ctx, name)
	switch {
	case err != nil:
		return fmt.Errorf("read %s: %w", name, err)
	case !bytes.Equal(read.Bytes(), content):
		return fmt.Errorf("%s was read back with other content", name)
	case removed != nil && !errors.Is(removed, archive.ErrUndeletable): // keys that cannot delete are a supported setup
		return fmt.Errorf("delete %s: %w", name, removed)
	}
	return nil
}
