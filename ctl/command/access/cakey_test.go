// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/pki/export"
	"github.com/cleatd/cleat/test/support/ctltest"
	"github.com/cleatd/cleat/test/support/unraced"
)

const plainKey = "-----BEGIN CLEAT CLUSTER KEY-----\nAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=\n-----END CLEAT CLUSTER KEY-----\n"

// fakeKeyAdmin implements the part of a member's Admin service for the cluster
// key.
type fakeKeyAdmin struct {
	ctltest.Admin
	confirmed string
	unlocked  string
	locked    *admin.LockCARequest
	rotated   *admin.RotateClusterKeyRequest
	missing   []uint64
	fail      error
}

func (s *fakeKeyAdmin) ExportClusterKey(context.Context, *admin.ExportClusterKeyRequest) (*admin.ExportClusterKeyResponse, error) {
	return &admin.ExportClusterKeyResponse{Keys: []byte(plainKey), Id: "0011223344556677"}, s.fail
}

func (s *fakeKeyAdmin) ConfirmExport(_ context.Context, r *admin.ConfirmExportRequest) (*admin.ConfirmExportResponse, error) {
	s.confirmed = r.GetId()
	return new(admin.ConfirmExportResponse), s.fail
}

func (s *fakeKeyAdmin) UnlockCA(_ context.Context, r *admin.UnlockCARequest) (*admin.UnlockCAResponse, error) {
	s.unlocked = string(r.GetKeys())
	return &admin.UnlockCAResponse{Id: "0011223344556677"}, s.fail
}

func (s *fakeKeyAdmin) LockCA(_ context.Context, r *admin.LockCARequest) (*admin.LockCAResponse, error) {
	s.locked = r
	return new(admin.LockCAResponse), s.fail
}

func (s *fakeKeyAdmin) RotateClusterKey(_ context.Context, r *admin.RotateClusterKeyRequest) (*admin.RotateClusterKeyResponse, error) {
	s.rotated = r
	return &admin.RotateClusterKeyResponse{Old: "old", New: "new", Missing: s.missing}, s.fail
}

func phrase(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "phrase")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestClusterKeyExport_UnlocksAMember(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	s := new(fakeKeyAdmin)
	socket, file, pass := ctltest.Serve(t, s), filepath.Join(t.TempDir(), "key.age"), phrase(t, "six words that nobody else knows\nmore")
	code, stdout, stderr := ctltest.Run(t, "ca", "key", "export", file, "--passphrase-file", pass, "--socket", socket)
	if code != cmdline.ExitOK || s.confirmed != "0011223344556677" || !strings.Contains(stdout, file) {
		t.Fatalf("exit code %d, confirmed %q: %s%s", code, s.confirmed, stdout, stderr)
	}
	text, err := os.ReadFile(file)
	if err != nil || strings.Contains(string(text), "AQEBAQEB") || !export.Is(text) {
		t.Fatalf("%q, %v", text, err)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	if left, err := os.ReadDir(filepath.Dir(file)); err != nil || len(left) != 1 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	s.confirmed = ""
	if code, _, stderr := ctltest.Run(t, "ca", "key", "export", file, "--passphrase-file", pass, "--socket", socket); code != cmdline.ExitFailed || s.confirmed != "" || !strings.Contains(stderr, "already exists") {
		t.Errorf("over a file that is there: %d, %s", code, stderr)
	}
	code, stdout, stderr = ctltest.Run(t, "ca", "unlock", file, "--passphrase-file", pass, "--socket", socket)
	if code != cmdline.ExitOK || s.unlocked != plainKey || strings.Contains(stdout+stderr, "AQEB") {
		t.Errorf("exit code %d, unlocked with %q: %s%s", code, s.unlocked, stdout, stderr)
	}
	if code, _, stderr := ctltest.Run(t, "ca", "unlock", file, "--passphrase-file", phrase(t, "six words that somebody guessed"), "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "passphrase is wrong") {
		t.Errorf("with a wrong passphrase: %d, %s", code, stderr)
	}
	if code, stdout, stderr := ctltest.Run(t, "ca", "key", "decrypt", file, "--passphrase-file", pass); code != cmdline.ExitOK || stdout != plainKey {
		t.Errorf("decrypted: %d, %q, %s", code, stdout, stderr)
	}
	if code, _, stderr := ctltest.Run(t, "ca", "unlock", pass, "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "ca key export") {
		t.Errorf("with some other file: %d, %s", code, stderr)
	}
	if code, _, _ := ctltest.Run(t, "ca", "unlock", "--socket", socket); code != cmdline.ExitOK || s.unlocked != "" {
		t.Errorf("without a file: %d, %q", code, s.unlocked)
	}
}

func TestClusterKeyExport_RejectsAWeakPassphrase(t *testing.T) {
	s := new(fakeKeyAdmin)
	socket, file := ctltest.Serve(t, s), filepath.Join(t.TempDir(), "key.age")
	for _, weak := range []string{"short\n", "\n", ""} {
		code, _, stderr := ctltest.Run(t, "ca", "key", "export", file, "--passphrase-file", phrase(t, weak), "--socket", socket)
		if _, err := os.Stat(file); code == cmdline.ExitOK || err == nil || s.confirmed != "" {
			t.Errorf("%q: exit code %d, %v, %s", weak, code, err, stderr)
		}
	}
}

func TestCALock_ConfirmsTheRemovalOfTheKey(t *testing.T) {
	s := new(fakeKeyAdmin)
	socket := ctltest.Serve(t, s)
	if code, _, stderr := ctltest.Run(t, "ca", "lock", "--remove-file", "--socket", socket); code != cmdline.ExitUsage || s.locked != nil || !strings.Contains(stderr, "--yes") {
		t.Errorf("without a terminal: %d, %s", code, stderr)
	}
	for _, remove := range []bool{false, true} {
		args := []string{"ca", "lock", "--socket", socket}
		if remove {
			args = append(args, "--remove-file", "--yes")
		}
		if code, stdout, stderr := ctltest.Run(t, args...); code != cmdline.ExitOK || s.locked.GetRemoveFile() != remove || !strings.Contains(stdout, "cannot issue certificates") {
			t.Errorf("%v: %d, %s%s", args, code, stdout, stderr)
		}
	}
	s.fail = status.Error(codes.FailedPrecondition, "pki: the cluster key is not removed: it is the only one")
	if code, _, stderr := ctltest.Run(t, "ca", "lock", "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "the only one") {
		t.Errorf("refused: %d, %s", code, stderr)
	}
}

func TestClusterKeyRotate_NamesMembersWithoutTheNewKey(t *testing.T) {
	s := &fakeKeyAdmin{missing: []uint64{0xabc}}
	socket := ctltest.Serve(t, s)
	code, stdout, stderr := ctltest.Run(t, "ca", "key", "rotate", "--wait", "3s", "--socket", socket)
	if code != cmdline.ExitOK || s.rotated.GetPatienceSeconds() != 3 || !strings.Contains(stdout, "abc") || !strings.Contains(stdout, "export") {
		t.Errorf("%d, %s%s", code, stdout, stderr)
	}
	if code, stdout, _ := ctltest.Run(t, "ca", "key", "rotate", "-w", "json", "--socket", socket); code != cmdline.ExitOK || !strings.Contains(stdout, `"missing":["abc"]`) {
		t.Errorf("%d, %s", code, stdout)
	}
	if code, _, _ := ctltest.Run(t, "ca", "key", "rotate", "--wait", "0s", "--socket", socket); code != cmdline.ExitUsage {
		t.Errorf("with --wait 0s: %d", code)
	}
}

// sealAdmin is a member that systemd restarts.
type sealAdmin struct {
	fakeKeyAdmin
	restarted string // exists after a restart
	removed   bool
}

func (s *sealAdmin) RemovePlainKey(context.Context, *admin.RemovePlainKeyRequest) (*admin.RemovePlainKeyResponse, error) {
	if _, err := os.Stat(s.restarted); err != nil {
		return nil, status.Error(codes.FailedPrecondition, "pki: the cluster key is not removed: this member has no systemd credential")
	}
	s.removed = true
	return new(admin.RemovePlainKeyResponse), nil
}

// fakeSystemd makes the programs of systemd that the command runs. The real ones are
// not on the PATH, so that the test leaves the machine alone.
func fakeSystemd(t *testing.T, programs map[string]string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for name, script := range programs {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir)
	return dir
}

func TestClusterKeySeal_RemovesThePlainKeyLast(t *testing.T) {
	const rot13 = `/usr/bin/tr A-Za-z N-ZA-Mn-za-m`
	exported := &admin.StatusResponse{MemberId: 1, ClusterKey: &admin.ClusterKey{Id: "k", Exported: true}}
	other := func(key *admin.ClusterKey) *admin.StatusResponse {
		return &admin.StatusResponse{MemberId: 1, ClusterKey: &admin.ClusterKey{Id: "k"}, Members: []*admin.MemberStatus{
			{Id: 1, Status: &admin.StatusResponse{ClusterKey: &admin.ClusterKey{Id: "k"}}},
			{Id: 2, Status: &admin.StatusResponse{ClusterKey: key}},
		}}
	}
	rotated := func(previous string) *admin.StatusResponse {
		return &admin.StatusResponse{MemberId: 1, ClusterKey: &admin.ClusterKey{Id: "k", Exported: true, Stale: true, Previous: previous}}
	}
	const restart = `echo "$@" >"${0%/*}/restarted"`
	for name, c := range map[string]struct {
		status        *admin.StatusResponse
		creds, ctl    string // the scripts
		says          string // on standard error
		sealed, moved bool
	}{
		"an exported key":             {exported, rot13, restart, "", true, true},
		"another member has the key":  {other(&admin.ClusterKey{Id: "k"}), rot13, restart, "", true, true},
		"another member is locked":    {other(&admin.ClusterKey{Id: "k", Locked: "by alice"}), rot13, restart, "cleatctl ca key export FILE first; nothing has changed", false, false},
		"another member has an old":   {other(&admin.ClusterKey{Id: "j"}), rot13, restart, "cleatctl ca key export FILE first; nothing has changed", false, false},
		"a rotation has ended":        {rotated(""), rot13, restart, "", true, true},
		"others need the old key":     {rotated("j"), rot13, restart, "still needs the old key j", false, false},
		"it cannot be encrypted":      {exported, `echo No TPM >&2; exit 1`, restart, "systemd-creds encrypt: exit status 1: No TPM; nothing has changed", false, false},
		"it cannot be decrypted":      {exported, `[ $1 = encrypt ] && ` + rot13, restart, "systemd-creds decrypt: exit status 1", false, false},
		"it is decrypted as another":  {exported, `echo key`, restart, "something else than it had encrypted; nothing has changed", false, false},
		"the member does not restart": {exported, rot13, `echo Job failed >&2; exit 1`, "Job failed; journalctl -u cleatd shows why. To go back, delete ", true, false},
		"the unit does not load it":   {exported, rot13, `:`, "needs LoadCredentialEncrypted=cluster.key:", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := fakeSystemd(t, map[string]string{"systemd-creds": c.creds, "systemctl": c.ctl})
			s := &sealAdmin{restarted: filepath.Join(dir, "restarted")}
			s.Admin.Reports = c.status
			credential := filepath.Join(dir, "credstore.encrypted", "cleatd.cluster.key")
			if !c.sealed { // with it, the folder is missing, as on Debian 12
				if err := errors.Join(os.Mkdir(filepath.Dir(credential), 0o700), os.WriteFile(credential, []byte("old"), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			code, stdout, stderr := ctltest.Run(t, "ca", "key", "seal", "--credential", credential, "--socket", ctltest.Serve(t, s))
			if (code == cmdline.ExitOK) != c.moved || s.removed != c.moved || !strings.Contains(stderr, c.says) || c.moved && !strings.Contains(stdout, credential) {
				t.Errorf("exit code %d, plain key removed: %v: %s%s", code, s.removed, stdout, stderr)
			}
			text, err := os.ReadFile(credential)
			if err != nil || (string(text) == "old") == c.sealed || strings.Contains(string(text), "AQEB") {
				t.Errorf("the credential is %q (%v)", text, err)
			}
		})
	}
}

func TestClusterKeySeal_DoesNotBindToSecureBoot(t *testing.T) {
	// The first line of this program's credential is its PCRs.
	const creds = `if [ $1 = encrypt ]; then
			pcrs=7; for flag; do case $flag in --tpm2-pcrs=*) pcrs=${flag#*=};; esac; done; echo "$pcrs"
		else
			read -r pcrs; [ -n "$pcrs" ] || [ $version != 252 ] || exit 1
		fi; /bin/cat`
	for version, want := range map[string]string{"252": "22", "257": ""} {
		path := filepath.Join(fakeSystemd(t, map[string]string{"systemd-creds": "version=" + version + "; " + creds}), "sealed")
		if err := writeCredential(t.Context(), path, []byte(plainKey)); err != nil {
			t.Fatalf("systemd %s: %v", version, err)
		}
		if text, err := os.ReadFile(path); string(text) != want+"\n"+plainKey {
			t.Errorf("systemd %s: %q, %v; want the PCRs %q", version, text, err, want)
		}
	}
}

func TestClusterKeySeal_NeedsSystemdCreds(t *testing.T) {
	fakeSystemd(t, nil)
	s := new(sealAdmin)
	credential := filepath.Join(t.TempDir(), "credential")
	if code, _, stderr := ctltest.Run(t, "ca", "key", "seal", "--credential", credential, "--socket", ctltest.Serve(t, s)); code != cmdline.ExitFailed || !strings.Contains(stderr, "systemd 250 or later") {
		t.Errorf("exit code %d: %s", code, stderr)
	}
	if _, err := os.Stat(credential); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}
