// SPDX-License-Identifier: Apache-2.0

//go:build integration

package upgrade

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDataDirectory_IsSalvaged(t *testing.T) {
	// The oldest format with both kinds of log, and the first with limits.
	for _, archive := range append(archives(t)[:2], "testdata/13/wal.tar.gz") {
		t.Run(archive, func(t *testing.T) {
			t.Parallel()
			h := newHost(t, archive)
			data, old, file := filepath.Join(h.dir, "data"), filepath.Join(h.dir, "old"), filepath.Join(h.dir, "salvaged.db")
			if err := os.Rename(data, old); err != nil {
				t.Fatal(err)
			}
			if out, err := h.run("cleatd", "salvage", old, file); err != nil || !strings.Contains(out, "Nothing that this member had stored is missing") {
				t.Fatalf("salvage: %v %s", err, out)
			}
			out, err := h.run("cleatd", "restore", file, "--bump-revision=0", "--name=one",
				"--data-dir="+data, "--cluster-key="+filepath.Join(old, "pki", "cluster.key"))
			h.log = "wal"
			if err != nil {
				t.Fatalf("restore: %v %s", err, out)
			}
			h.start(t)
			h.compare(t, recordsOf(t, archive), "-w json alarm", "-w json member", "--json")
			h.checkLimits(t, archive)
		})
	}
}
