// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/test/support/testage"
)

func TestVerify_TakesPruningForNoLoss(t *testing.T) {
	ctx, store, id := t.Context(), archive.Folder{Path: t.TempDir()}.Objects(), chain.ID{Cluster: 1, Number: 1}
	identity := testage.NewIdentity()
	c, err := chain.Open(ctx, store, id)
	for i := range 3 { // without an identity, only their hashes are checked
		base := &chain.Object{To: chain.Position{Index: uint64(i + 1)}, Revision: int64(i + 1), Time: time.Now()}
		err = errors.Join(err, c.WriteBase(ctx, base, strings.NewReader("state"), chain.Keys{identity.Recipient().String()}, nil))
	}
	if err := errors.Join(err, c.Refresh(ctx)); err != nil {
		t.Fatal(err)
	}
	deleted := 0
	prune := func() (err error) {
		if deleted == 0 {
			deleted, err = c.Prune(ctx, time.Hour, nil)
		}
		return err
	}
	if _, _, err := verifyListed(ctx, store, id, chain.Options{Dir: filepath.Join(t.TempDir(), "scratch"), Pause: prune}); err != nil || deleted == 0 {
		t.Errorf("with %d pruned objects: %v", deleted, err)
	}
}
