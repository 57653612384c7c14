// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// verifyCorruptChain corrupts the last object of the only chain, and has the member find that.
func (m *testMember) verifyCorruptChain(place string) {
	m.t.Helper()
	store := archive.Folder{Path: place}.Objects()
	ids, err := chain.List(m.t.Context(), store, 0)
	must(m.t, err)
	c, err := chain.Open(m.t.Context(), store, ids[0])
	must(m.t, err)
	path := filepath.Join(place, c.ID.String(), c.Tip().Name())
	must(m.t, os.Chmod(path, 0o600), os.WriteFile(path, []byte("corrupt"), 0o600))
	stream, err := admin.NewBackupClient(m.grpcConn()).Verify(testContext(m.t), &admin.VerifyBackupRequest{})
	for err == nil {
		_, err = stream.Recv()
	}
	if !strings.Contains(err.Error(), "a new base") {
		m.t.Fatalf("the verification has returned %v", err)
	}
}

func TestContinuous_HonorsAVerificationWithoutAQuorum(t *testing.T) {
	to := t.TempDir()
	members := startThreeWith(t, func(o *Options) {
		if o.Config.Name == "one" {
			continuously(o, to)
		}
	})
	m := members[0]
	m.awaitArchived()
	must(t, members[1].shutdown(), members[2].shutdown())
	m.awaitRestorable()
	m.verifyCorruptChain(to)
	testprocess.Eventually(t, "no restorable moment", func() error {
		if status := m.member().services.backups.ChainStatus(); status.Newest.Revision != 0 {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
	must(t, m.shutdown())
	if bases, _ := filepath.Glob(filepath.Join(to, "*", "*.verified")); len(bases) != 2 {
		t.Errorf("the bases are %v, want a second one", bases)
	}
}
