// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func agree(string) bool { return true }

func TestRestore_ReplacesAMemberOnlyIfItSucceeds(t *testing.T) {
	o := advertisedOptions(t, "one")
	old := startMember(t, o)
	alice := old.issue()
	old.mustPut("k", "saved")
	file := old.backup()
	old.mustPut("k", "later")
	must(t, old.shutdown())
	check := func(want string, kept int) *testMember {
		t.Helper()
		m := startMember(t, o)
		if r, err := m.client.Get(testContext(t), "k"); err != nil || string(r.Kvs[0].Value) != want || len(m.d.process.Dir.KeptNames()) != kept {
			t.Fatalf("%v, %v, and it keeps %v; want %s", r, err, m.d.process.Dir.KeptNames(), want)
		}
		return m
	}

	if _, err := Restore(o, restore.Options{File: file}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "--discard") {
		t.Errorf("without a confirmation: %v", err)
	}
	foreign, question := startMember(t, testOptions(t, shortDir(t))).backup(), ""
	_, err := Restore(o, restore.Options{File: foreign, Confirm: func(q string) bool { question = q; return false }})
	if !errors.Is(err, ErrConfig) || !strings.Contains(question, "needs a new certificate") {
		t.Errorf("after a no to %q: %v", question, err)
	}
	must(t, check("later", 0).shutdown())

	for _, file := range []string{foreign, file} { // the second finds its key in kept/
		if r, err := Restore(o, restore.Options{File: file, Confirm: agree}); err != nil || r.CAKept != (file != foreign) || r.Voters != 1 {
			t.Fatalf("%+v, %v", r, err)
		}
	}
	full := o // last, because the failed store stays locked in this process
	full.faults.state = failingFS(".sst", syscall.ENOSPC)
	if _, err := Restore(full, restore.Options{File: foreign, Confirm: agree}); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("on a full disk: %v", err)
	}
	checkClientAccess(t, check("saved", 2), alice, true)
}

func TestRestore_CountsVotersThatJoinedAfterTheBackup(t *testing.T) {
	o := advertisedOptions(t, "one")
	one, two := startMember(t, o), startMember(t, advertisedOptions(t, "two"))
	file := one.backup()
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	must(t, one.shutdown(), two.shutdown())
	if r, err := Restore(o, restore.Options{File: file, Confirm: agree}); err != nil || r.Voters != 2 {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestRestore_DoesNotBlameTheDiskForAForbiddenFile(t *testing.T) {
	file, o := startMember(t, testOptions(t, shortDir(t))).backup(), testOptions(t, shortDir(t))
	o.faults.state = failingFS(".sst", syscall.EACCES)
	if _, err := Restore(o, restore.Options{File: file}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "chown") {
		t.Error(err)
	}
}

func TestJoin_ReplacesAStoppedMemberThatCannotStart(t *testing.T) {
	members := startThree(t)
	healthy, broken := members[0], members[2]
	healthy.mustPut("k", "v")
	o, id := broken.currentOptions(), broken.d.process.Dir.MemberID()
	by := healthy.invite(&admin.InviteRequest{})
	request := &admin.JoinRequest{Token: by.Token, Address: by.Address}
	if _, err := Join(o, request, agree); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("while the member runs: %v", err)
	}
	must(t, broken.shutdown(), os.RemoveAll(filepath.Join(o.Config.DataDir, "raft")))
	write(t, filepath.Join(o.Config.DataDir, "member.json"), "corrupt")
	healthy.awaitWrite()

	if _, err := Join(o, request, nil); !errors.Is(err, ErrConfig) {
		t.Errorf("without a confirmation: %v", err)
	}
	_, err := Join(o, request, agree)
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatctl member remove "+hexid.Padded(id)) || exists(filepath.Join(o.Config.DataDir, "kept")) {
		t.Fatalf("while the cluster lists the member: %v", err)
	}
	testprocess.Eventually(t, "the removal", func() error {
		if _, err := healthy.client.MemberRemove(testContext(t), id); !healthy.member().storage.machine.Removed(id) {
			return errors.Join(errors.New("it is listed"), err)
		}
		return nil
	})
	joined, err := Join(o, request, agree)
	must(t, err)
	m := startMember(t, o)
	m.awaitVoter()
	if m.d.process.Dir.MemberID() != joined.MemberId || len(m.d.process.Dir.KeptNames()) != 1 || m.member().storage.store.Revision() < 2 {
		t.Errorf("member %x keeps %v", m.d.process.Dir.MemberID(), m.d.process.Dir.KeptNames())
	}
}
