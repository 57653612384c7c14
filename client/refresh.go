// SPDX-License-Identifier: Apache-2.0

package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/cleatd/cleat/internal/pemtext"
)

// refreshInterval is how often the root certificates are updated between renewals,
// so that a rotation of the root need not wait for the next renewal.
const refreshInterval = time.Hour

// Refresh gets the current root certificates from a member and stores them, so that
// a new root is trusted before the old one is removed. The error is ErrCluster if no
// member is trusted any more, a [*Refused], or that of the network or the disk.
func (b *Bundle) Refresh(ctx context.Context) error {
	about, err := b.info()
	if err != nil {
		return err
	}
	path := b.Files().CACert
	before, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	got, _, err := b.callMembers(ctx, about, "/cleat/v1/roots", nil)
	if err != nil {
		return err
	}
	roots, err := pemtext.Certificates([]byte(got.Roots))
	if err != nil {
		return fmt.Errorf("%w: the roots in the response: %w", ErrCluster, err)
	}
	after := encodeCertificates(roots)
	if now, err := os.ReadFile(path); err != nil || bytes.Equal(after, before) || !bytes.Equal(now, before) {
		return err // a concurrent login takes precedence
	}
	if err := writeFile(path, after); err != nil {
		return fmt.Errorf("write the bundle: %w", err)
	}
	return nil
}

// refresh updates the root certificates if that is due. While the certificate is not
// due, it does not matter if no member answers.
func (r *Renewer) refresh(ctx context.Context, b *Bundle, report func(*Bundle, error)) {
	if time.Now().Before(r.refreshed[b.dir]) {
		return
	}
	next := refreshInterval
	if err := b.Refresh(ctx); err != nil {
		next = maxRetry
		if errors.Is(err, ErrCluster) {
			report(b, err)
		}
	}
	if r.refreshed == nil {
		r.refreshed = map[string]time.Time{}
	}
	r.refreshed[b.dir] = time.Now().Add(next)
}
