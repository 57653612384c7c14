// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// A reboot or configuration management starts a unit that has failed.
func TestFollow_RemembersThatTheSourceHasLostChanges(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--retry", "--take-over"} {
		t.Run(flag, func(t *testing.T) { checkRemembersLostChanges(t, flag) })
	}
}

func checkRemembersLostChanges(t *testing.T, noticedBy string) {
	t.Parallel()
	s := startSites(t, "put k 0")
	s.first.must(t, "put lost 1")
	s.second.followOnce(t, s.from)
	refused := func(flags ...string) {
		t.Helper()
		follower := s.second.startFollow(t, s.from, flags...)
		awaitOutput(t, follower, "may have the last copy")
		if code, got := follower.Wait(), s.second.must(t, "get lost"); code != 1 || got != "lost\n1\n" {
			t.Fatalf("follow exited with %d, and the second site has %q", code, got)
		}
	}
	passAndCompact := func() {
		for _, line := range []string{"put k 1", "put k 2", "put k 3", "compaction 5"} {
			s.first.must(t, line)
		}
	}
	s.revertFirst(t)
	refused(noticedBy)
	passAndCompact() // which leaves no trace of the other history
	refused("--retry")
	refused("--take-over")

	s.first.Stop()
	s.startFirst(t, "data") // the right disk
	follower := s.second.startFollow(t, s.from, "--retry")
	follower.Await(t, "has the same hash", 1)
	follower.Stop()
	passAndCompact()
	s.second.startFollow(t, s.from, "--retry").Await(t, "Revision 6 has the same hash", 1)
}

// startUnit runs the command of cleatctl-follow.service.
func (m member) startUnit(t testing.TB, login remoteMachine) *testprocess.Process {
	t.Helper()
	return testprocess.Start(t, m.Command(t, "follow", "--retry", "--context", login.source(t).Dir()))
}

func (r remoteMachine) source(t testing.TB) *client.Bundle {
	t.Helper()
	bundle, err := client.Load(filepath.Join(r.config, "cleat", "contexts", "source"))
	if err != nil {
		t.Fatal(err)
	}
	return bundle
}

// A clock that is ahead at boot has the same effect.
func TestFollow_RetriesWithAnExpiredCertificate(t *testing.T) {
	t.Parallel()
	first, second, login := startWithCA(t), startCleatd(t), remoteMachine{t.TempDir()}
	first.must(t, "role add root")
	login.must(t, first.createToken(t, "--client follower --role root --cert-ttl 5s")+" --context source")
	testprocess.Eventually(t, "the certificate expires", func() error {
		if time.Now().Before(login.source(t).Certificate().NotAfter) {
			return errors.New("it is valid")
		}
		return nil
	})
	follower := second.startUnit(t, login)
	follower.Await(t, "trying again: .*expired", 1)
	login.must(t, first.createToken(t, "--client follower --role root")+" --context source")
	follower.Await(t, "Following cluster", 1)
}

func TestFollow_OutlivesTheMembersOfItsLogin(t *testing.T) {
	t.Parallel()
	first, second, login := startWithCA(t), startCleatd(t), remoteMachine{t.TempDir()}
	first.must(t, "role add root")
	login.must(t, first.createToken(t, "--client follower --role root")+" --context source")
	second.startUnit(t, login).Await(t, "Following cluster", 1)
	founder, _, _ := strings.Cut(first.must(t, "member list"), ",")
	successor := startJoined(t, first, "--name=two")
	testprocess.Eventually(t, "the context has the new member", func() error {
		if endpoints := login.source(t).Endpoints(); len(endpoints) != 2 {
			return fmt.Errorf("it has %v", endpoints)
		}
		return nil
	})
	first.must(t, "member remove "+founder)
	successor.must(t, "put k v")
	testprocess.Eventually(t, "the change arrives", func() error {
		if got := second.must(t, "get k"); got != "k\nv\n" {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}
