// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// chainMember is a member that has only a continuous backup.
type chainMember struct {
	member
	t            *testing.T
	data, target string
}

// plaintextBackups is the flag of the members whose backups a test reads without an identity.
const plaintextBackups = "--backup-recipients=none"

func startChainMember(t *testing.T, flags ...string) chainMember {
	dir := testprocess.TempDir(t)
	m := chainMember{t: t, data: filepath.Join(dir, "data"), target: filepath.Join(dir, "backups")}
	m.member = startCleatd(t, append(flags, "--data-dir="+m.data, "--continuous-backup-to="+m.target, "--continuous-backup-every=1s")...)
	return m
}

// check runs cleatctl, and returns its output and how that differs from what is expected.
func (m chainMember) check(line string, succeeds bool, want string) (string, error) {
	out, err := clientCommand(m.t.Context(), program(m.t, cleatctl), append([]string{"--socket=" + m.Socket()}, strings.Fields(line)...)...).CombinedOutput()
	if (err == nil) != succeeds || !regexp.MustCompile("(?s)"+want).Match(out) {
		return string(out), fmt.Errorf("%s: %v, want %s:\n%s", line, err, want, out)
	}
	return string(out), nil
}

func (m chainMember) expect(line string, succeeds bool, want string) string {
	m.t.Helper()
	out, err := m.check(line, succeeds, want)
	if err != nil {
		m.t.Fatal(err)
	}
	return out
}

func (m chainMember) await(line, want string) {
	m.t.Helper()
	testprocess.Eventually(m.t, line, func() error {
		_, err := m.check(line, true, want)
		return err
	})
}

// putAndAwait returns when the put is restorable.
func (m chainMember) putAndAwait(revision int) {
	m.t.Helper()
	m.expect("put foo bar", true, "OK")
	m.await("backup list", fmt.Sprintf(`-chain\d+, \S+ to \S+, revision \d+ to %d, `, revision))
}

func newIdentityFile(t *testing.T) (*age.X25519Identity, string) {
	id := testage.NewIdentity()
	path := filepath.Join(testprocess.TempDir(t), "identity.txt")
	if err := os.WriteFile(path, []byte(id.String()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return id, path
}

func TestBackupVerify_ProvesOnlyTheRightIdentity(t *testing.T) {
	t.Parallel()
	id, right := newIdentityFile(t)
	_, wrong := newIdentityFile(t)
	m := startChainMember(t, "--backup-recipients="+id.Recipient().String(), "--log-level=debug")
	m.putAndAwait(2)
	m.expect("backup list", true, ", encrypted\n$")
	m.expect("backup verify", true, "Hashes match: .*nothing was decrypted.*--identity FILE")
	m.expect("backup verify --identity "+wrong, false, "encrypted for another key")
	m.await("status", "backups +continuous, every 1s.*would be lost now.*no identity was tested.*was never exported: ")

	m.expect("backup verify --identity "+right, true, `Decrypted and good: cleat-\w+-chain\d+, revision 2, `)
	if out := m.expect("status", true, "would be lost now"); strings.Contains(out, "identity") {
		t.Errorf("the warning stays:\n%s", out)
	}

	var saved struct{ File string }
	if err := json.Unmarshal([]byte(m.expect("--json backup now", true, `"encrypted":true`)), &saved); err != nil {
		t.Fatal(err)
	}
	m.expect("backup verify "+saved.File, false, "nothing was checked.*--identity FILE")
	m.expect("backup verify "+saved.File+" --identity "+wrong, false, "encrypted for another key")
	m.expect("--json backup verify "+saved.File+" --identity "+right, true, `"decrypted":true`)

	if left, err := filepath.Glob(filepath.Join(m.data, "*.tmp")); err != nil || len(left) > 0 {
		t.Errorf("left in the data directory: %v, %v", left, err)
	}
	if strings.Contains(m.Log(), id.String()) {
		t.Error("the identity is in the log")
	}
}

func TestBackupVerify_NamesACorruptPieceAndRenewsTheBase(t *testing.T) {
	t.Parallel()
	_, identity := newIdentityFile(t)
	m := startChainMember(t, plaintextBackups)
	m.putAndAwait(2)
	m.putAndAwait(3)
	m.putAndAwait(4) // so the member has read the pieces of revision 3 back
	m.expect("backup verify", true, `Good: cleat-\w+-chain\d+, revision 4, `)
	m.expect("backup verify --identity "+identity, false, "the identity was not tested")
	m.expect("backup verify cleat-0000000000000001-chain1", false, "cleatctl backup list shows them")

	pieces, err := filepath.Glob(filepath.Join(m.target, "*", "*-r3-*.piece.zst"))
	if err != nil || len(pieces) == 0 {
		t.Fatal(pieces, err)
	}
	if err := cmp.Or(os.Chmod(pieces[0], 0o600), os.WriteFile(pieces[0], []byte("corrupt"), 0o600)); err != nil {
		t.Fatal(err)
	}
	m.expect("backup verify", false, regexp.QuoteMeta(filepath.Base(pieces[0]))+".*new base")
	testprocess.Eventually(t, "a new base makes the latest moment restorable", func() error {
		if bases, _ := filepath.Glob(filepath.Join(m.target, "*", "*.verified")); len(bases) < 2 {
			return fmt.Errorf("bases: %v", bases)
		}
		return nil
	})
	m.expect("backup verify", false, "only earlier moments are affected")
}

// Without a change, the member would not list its target for an hour.
func TestBackupVerify_RenewsADeletedChain(t *testing.T) {
	t.Parallel()
	m := startChainMember(t, plaintextBackups)
	m.putAndAwait(2)
	m.expect("backup now", true, "Saved") // it must not be verified instead
	m.await("status", "; 0s of writes would be lost")
	chains, err := filepath.Glob(filepath.Join(m.target, "*-chain1"))
	if err != nil || len(chains) != 1 {
		t.Fatal(chains, err)
	}
	if err := os.Rename(chains[0], filepath.Join(m.target, "gone")); err != nil {
		t.Fatal(err)
	}
	if out, err := m.check("backup verify", false, "no complete base.*new base"); err != nil && !strings.Contains(out, "-chain1") {
		t.Fatal(err) // otherwise the member has noticed it first
	}
	m.await("backup verify", `Good: cleat-\w+-chain1, revision 2, `)
}

// An administrator can test the identity before any application has written.
func TestBackupVerify_TestsTheIdentityOfANewCluster(t *testing.T) {
	t.Parallel()
	id, right := newIdentityFile(t)
	_, wrong := newIdentityFile(t)
	m := startChainMember(t, "--backup-recipients="+id.Recipient().String())
	m.await("backup verify", "Hashes match: .*--identity FILE")
	m.expect("backup verify --identity "+wrong, false, "encrypted for another key")
	m.await("status", "no identity was tested")
	m.expect("backup verify --identity "+right, true, `Decrypted and good: cleat-\w+-chain\d+, revision 1, `)
	if out := m.expect("status", true, "would be lost now"); strings.Contains(out, "identity") {
		t.Errorf("the warning stays:\n%s", out)
	}
}

func TestBackupVerify_FailsIfTheTargetIsNotMounted(t *testing.T) {
	t.Parallel()
	dir := testprocess.TempDir(t)
	target := filepath.Join(dir, "backups")
	must(t, os.Symlink(filepath.Join(dir, "not", "mounted"), target))
	m := chainMember{t: t, member: startWaiting(t, plaintextBackups, "--continuous-backup-to="+target, "--continuous-backup-every=1s")}
	m.expect("init --force-new-cluster", true, "created")
	m.expect("put foo bar", true, "OK")
	m.await("status", "what can be restored is unknown")
	m.expect("backup verify", false, "has no backup, and this member cannot save one")
}
