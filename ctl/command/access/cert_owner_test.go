// SPDX-License-Identifier: Apache-2.0

//go:build integration

package access

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestCertIssue_KeepsOwnerAndModeOfReplacedFiles(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to give files away")
	}
	o := &fakeIssuer{}
	socket := o.openWithMembers(t, &pb.Member{ID: 2, ClientURLs: []string{"https://two.example:2379"}})
	dir := filepath.Join(t.TempDir(), "new", "app")
	files := []string{"app.crt", "app.key", "ca.crt", "etcd.yaml"}
	issue := func(more ...string) {
		t.Helper()
		if code, _, stderr := ctltest.Run(t, append([]string{"cert", "issue", "app", "--out", dir, "--socket", socket}, more...)...); code != cmdline.ExitOK {
			t.Fatalf("exit code %d: %s", code, stderr)
		}
	}
	check := func(path string, mode os.FileMode, owner durable.Owner) {
		t.Helper()
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != mode || durable.OwnerOf(info) != owner {
			t.Errorf("%s: got %v, %v, %v; want %v, %v", path, info.Mode(), durable.OwnerOf(info), err, mode, owner)
		}
	}
	issue("--owner", "65534")
	nobody, err := durable.LookupOwner("65534")
	if err != nil {
		t.Fatal(err)
	}
	check(filepath.Dir(dir), 0o700, nobody)
	check(dir, 0o700, nobody)
	for _, name := range files {
		check(filepath.Join(dir, name), 0o600, nobody)
		if err := errors.Join(os.Chown(filepath.Join(dir, name), 12, 34), os.Chmod(filepath.Join(dir, name), 0o640)); err != nil {
			t.Fatal(err)
		}
	}
	issue("--force")
	for _, name := range files {
		check(filepath.Join(dir, name), 0o640, durable.Owner{UID: 12, GID: 34})
	}
	issue("--force", "--owner", "root")
	for _, name := range files {
		check(filepath.Join(dir, name), 0o640, durable.Owner{UID: 0, GID: 0})
	}
	if code, _, stderr := ctltest.Run(t, "cert", "issue", "app", "--force", "--owner", "no-such-user", "--socket", socket); code != cmdline.ExitUsage || !strings.Contains(stderr, "no-such-user") {
		t.Errorf("unknown owner: exit code %d, stderr %q", code, stderr)
	}
}
