// SPDX-License-Identifier: Apache-2.0

//go:build integration && linux

package doctor

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

func TestDirectory_FileOfAnotherUserIsAFault(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can give a file away")
	}
	p := &examination{Status: &admin.StatusResponse{}, root: "/", dataDir: t.TempDir(), pid: os.Getpid()}
	writeFile(t, filepath.Join(p.dataDir, "state", "1"), "", 0o600)
	if err := errors.Join(os.Chmod(p.dataDir, 0o700), os.Chown(filepath.Join(p.dataDir, "state", "1"), 64210, -1)); err != nil {
		t.Fatal(err)
	}
	p.directory()
	p.expect(t, "another's file", "fault directory: files in the data directory that do not belong to uid 0: 1, such as "+p.dataDir+"/state/1: chown -R 0 "+p.dataDir)
}

func TestVolume_WithFSGroupHasNoFault(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can give a file away")
	}
	const uid, fsGroup = 1000680000, 1000680001 // as OpenShift assigns them
	p := &examination{Status: &admin.StatusResponse{}, root: t.TempDir(), pid: 7, dataDir: t.TempDir(), inPod: true}
	set := func(path string, uid, gid int, mode fs.FileMode) {
		t.Helper()
		if err := errors.Join(os.Chown(path, uid, gid), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
	}
	key, old := filepath.Join(p.dataDir, "pki", "cluster.key"), filepath.Join(p.dataDir, "member.json")
	writeFile(t, p.proc("status"), "Gid:\t0\t0\t0\t0\nGroups:\t0 1000680001\n", 0o600)
	writeFile(t, key, "", 0o600)
	writeFile(t, old, "", 0o600)
	writeFile(t, filepath.Join(p.dataDir, "lost+found", "#12"), "", 0o600)
	set(p.proc(""), uid, 0, 0o700)
	set(p.dataDir, 0, fsGroup, fs.ModeSetgid|0o775)
	set(filepath.Dir(key), uid, fsGroup, fs.ModeSetgid|0o770)
	set(key, uid, fsGroup, 0o660)
	set(old, 65532, fsGroup, 0o660)
	keyIsExposed := func() bool {
		p.certificates()
		defer func() { p.Findings = nil }()
		return strings.Contains(findingsText(p.Findings), "other users can read "+key)
	}
	p.directory()
	p.expect(t, "fsGroup", "ok directory: ")
	if keyIsExposed() {
		t.Error("the volume's group counts as other users")
	}
	set(key, uid, fsGroup, 0o664)
	if !keyIsExposed() {
		t.Error("a key that everybody can read is no fault")
	}
	set(old, 65532, fsGroup, 0o600)
	p.directory()
	p.expect(t, "a file that the member cannot use", "fault directory: files in the data directory that do not belong to uid 1000680000: 1, such as "+old)

	set(old, uid, 0, 0o600)
	set(p.dataDir, 0, 0, 0o777)
	p.directory()
	p.expect(t, "a volume without fsGroup support", "ok directory: ")

	p.inPod = false
	set(p.dataDir, uid, 0, fs.ModeSetgid|0o770)
	p.directory()
	p.expect(t, "a group of a machine", "fault directory: other users can access")
}
