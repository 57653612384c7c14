// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestStatus_ReportsAForeignWriterButNoFormerCluster(t *testing.T) {
	t.Parallel()
	m := startChainMember(t, plaintextBackups)
	m.putAndAwait(2)
	former := archive.Backup{Cluster: 0xf0, Time: time.Now().Add(-time.Hour), Revision: 9}.Name()
	drill := archive.Backup{Cluster: 0xd1, Time: time.Now().Add(time.Minute), Revision: 5}.Name()
	for _, name := range []string{former, drill} {
		if err := os.WriteFile(filepath.Join(m.target, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	m.await("status", "another cluster, d1, has written to "+m.target+".*move its backups away")
	m.expect("backup list", true, "earlier history: "+former+".*FOREIGN WRITER: "+drill)
	m.expect("--json backup list", true, `"other_histories":.*"foreign":false.*"foreign":true}]}\n$`)
	if out := m.must(t, "backup list"); strings.Count(out, "\n") != 1 {
		t.Errorf("standard output has more than this cluster's range:\n%s", out)
	}

	if err := os.Remove(filepath.Join(m.target, drill)); err != nil {
		t.Fatal(err)
	}
	testprocess.Eventually(t, "the warning clears", func() error {
		m.expect("backup list", true, "earlier history: "+former)
		out, err := m.check("status", true, "would be lost")
		if strings.Contains(out, "another cluster") {
			return errors.New(out)
		}
		return err
	})
}
