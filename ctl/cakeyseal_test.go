// SPDX-License-Identifier: Apache-2.0

package ctl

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
)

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
			s.fakeAdmin.status = c.status
			credential := filepath.Join(dir, "credstore.encrypted", "cleatd.cluster.key")
			if !c.sealed { // with it, the folder is missing, as on Debian 12
				if err := errors.Join(os.Mkdir(filepath.Dir(credential), 0o700), os.WriteFile(credential, []byte("old"), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			code, stdout, stderr := cleatctl(t, "ca", "key", "seal", "--credential", credential, "--socket", s.serve(t, s))
			if (code == exitOK) != c.moved || s.removed != c.moved || !strings.Contains(stderr, c.says) || c.moved && !strings.Contains(stdout, credential) {
				t.Errorf("exit code %d, plain key removed: %v: %s%s", code, s.removed, stdout, stderr)
			}
			text, err := os.ReadFile(credential)
			if err != nil || (string(text) == "old") == c.sealed || strings.Contains(string(text), "AQEB") {
				t.Errorf("the credential is %q (%v)", text, err)
			}
		})
	}
}

func TestClusterKeySeal_NeedsSystemdCreds(t *testing.T) {
	fakeSystemd(t, nil)
	s := new(sealAdmin)
	credential := filepath.Join(t.TempDir(), "credential")
	if code, _, stderr := cleatctl(t, "ca", "key", "seal", "--credential", credential, "--socket", s.serve(t, s)); code != exitFailed || !strings.Contains(stderr, "systemd 250 or later") {
		t.Errorf("exit code %d: %s", code, stderr)
	}
	if _, err := os.Stat(credential); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}
