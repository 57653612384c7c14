// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/testsupport/testprocess"
	"github.com/cleatd/cleat/internal/testsupport/unraced"
)

// writeClusterToken writes a new cluster token to a file.
func writeClusterToken(t *testing.T) string {
	t.Helper()
	raw := make([]byte, 32)
	_, _ = rand.Read(raw) // never fails
	path := filepath.Join(t.TempDir(), "cluster-token")
	if err := os.WriteFile(path, []byte(hex.EncodeToString(raw)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// equalOptions returns options for members that find one another.
func equalOptions(t *testing.T, names ...string) []Options {
	t.Helper()
	token := writeClusterToken(t)
	var addresses []string
	for range names {
		addresses = append(addresses, testprocess.FreeAddress(t, 24_000))
	}
	var options []Options
	for i, name := range names {
		o := advertisedOptions(t, name)
		o.Config.ListenPeer, o.Config.Join, o.Config.ClusterTokenFile = addresses[i], addresses, token
		options = append(options, o)
	}
	return options
}

// startTogether starts members that wait for one another.
func startTogether(t *testing.T, options []Options) []*testMember {
	t.Helper()
	open := make([]*Daemon, len(options))
	var starts errgroup.Group
	for i, o := range options {
		starts.Go(func() (err error) {
			open[i], err = Open(t.Context(), o)
			return err
		})
	}
	if err := starts.Wait(); err != nil {
		t.Fatal(err)
	}
	var members []*testMember
	for i, o := range options {
		members = append(members, runMember(t, o, open[i]))
	}
	return members
}

// startUntilLogged starts a member until its log has all parts of a message, and stops
// the start.
func startUntilLogged(t *testing.T, o Options, parts ...string) {
	t.Helper()
	startWaiting(t, o, parts...)()
}

// startWaiting starts a member until its log has all parts of a message. The function
// that it returns stops the start.
func startWaiting(t *testing.T, o Options, parts ...string) func() {
	t.Helper()
	log := new(logBuffer)
	o.Logger = slog.New(slog.NewTextHandler(log, nil))
	ctx, stop := context.WithCancel(t.Context())
	t.Cleanup(stop)
	ended := make(chan error, 1)
	go func() {
		d, err := Open(ctx, o)
		if err == nil {
			err = errors.Join(errors.New("the member has started"), d.Close())
		}
		ended <- err
	}()
	testprocess.Eventually(t, strings.Join(parts, ", "), func() error {
		for _, part := range parts {
			if !strings.Contains(log.String(), part) {
				return fmt.Errorf("%q is missing in: %s", part, log.String())
			}
		}
		return nil
	})
	return func() {
		stop()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the start ended with %v, want the cancellation", err)
		}
	}
}

func TestDiscovery_FoundsOneClusterOnce(t *testing.T) {
	options := equalOptions(t, "one", "two", "three")
	members := startTogether(t, options)
	for _, m := range members {
		m.awaitVoter()
	}
	members[2].mustPut("k", "v")
	founder := members[0]
	id := founder.d.process.Dir.MemberID()
	if err := founder.shutdown(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(options[0].Config.DataDir); err != nil {
		t.Fatal(err)
	}
	again := startMember(t, options[0])
	again.awaitVoter()
	if got, err := again.client.Get(testContext(t), "k"); err != nil || len(got.Kvs) != 1 {
		t.Errorf("the founder came back without its data and got %v, %v", got, err)
	}
	if list := again.list(); len(list) != 3 || list["one"] == nil || list["one"].id == id {
		t.Errorf("the members are %v; %x has lost its data", list, id)
	}
}

func TestDiscovery_RemovedMemberJoinsAgainIfSet(t *testing.T) {
	options := equalOptions(t, "one", "two")
	members := startTogether(t, options)
	for _, m := range members {
		m.awaitVoter()
	}
	leaver := members[0] // the founder: it must not found another cluster
	id := leaver.d.process.Dir.MemberID()
	members[1].removeID(id)
	if err := leaver.awaitExit(); !errors.Is(err, ErrConfig) {
		t.Fatalf("the removed member ended with %v", err)
	}
	if _, err := Open(t.Context(), options[0]); !errors.Is(err, ErrConfig) {
		t.Fatalf("by default, the removed member starts with %v", err)
	}
	again := options[0]
	again.Config.OnRemoval = settings.RejoinOnRemoval
	again.Config.Join = nil
	if _, err := Open(t.Context(), again); err == nil || !strings.Contains(err.Error(), "join names no member") {
		t.Fatalf("without members to join: %v", err)
	}
	again.Config.Join = options[0].Config.Join
	m := startMember(t, again)
	m.awaitVoter()
	if list := members[1].list(); len(list) != 2 || list["one"] == nil || list["one"].id == id {
		t.Errorf("the members are %v; %x was removed", list, id)
	}
}

func TestDiscovery_FounderWaitsForAll(t *testing.T) {
	options := equalOptions(t, "one", "two")
	startUntilLogged(t, options[0], "cannot join the cluster", options[0].Config.Join[1], "refused")
	startUntilLogged(t, options[1], "cannot join the cluster", options[0].Config.Join[0], "refused")
	for _, m := range startTogether(t, options) {
		m.awaitVoter()
	}
}

func TestDiscovery_RefusesOtherTokensAndTakenNames(t *testing.T) {
	options := equalOptions(t, "one", "two")
	options[0].Config.Join = nil // it founds a cluster at once
	startMember(t, options[0])
	stranger := options[1]
	stranger.Config.ClusterTokenFile = writeClusterToken(t)
	startUntilLogged(t, stranger, "the other machine has another one")
	namesake := options[1]
	namesake.Config.Name = "one"
	if _, err := Open(t.Context(), namesake); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "change the setting name") {
		t.Errorf("a machine with the name of a member: %v", err)
	}
	startMember(t, options[1]).awaitVoter()
}

func TestDiscovery_NamesakeEvictsNoRestartingMember(t *testing.T) {
	options := equalOptions(t, "one", "two", "three")
	members := startRejoining(t, options)
	namesake := func() Options {
		o := advertisedOptions(t, "three")
		o.Config.Join, o.Config.ClusterTokenFile = options[0].Config.Join[:1], options[0].Config.ClusterTokenFile
		return o
	}
	refused := namesake()
	if _, err := Open(t.Context(), refused); !errors.Is(err, ErrConfig) {
		t.Fatalf("beside the member: %v", err)
	}
	members[2].awaitKnown(members[0])
	must(t, members[2].shutdown())
	startUntilLogged(t, namesake(), "may be restarting")
	if _, err := Open(t.Context(), refused); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatctl member remove") {
		t.Fatalf("while the member restarts: %v", err)
	}
	again := startMember(t, options[2])
	again.has("k")

	// The member is lost, and its replacement has another address.
	must(t, again.shutdown())
	startMember(t, namesake()).has("k")
}

func TestDiscovery_ReplacesADisplacedMember(t *testing.T) {
	unraced.Skip(t, "a harmless data race in hraft")
	options := equalOptions(t, "one", "two", "three")
	members := startRejoining(t, options)
	lost := members[2].d.process.Dir.MemberID()
	must(t, members[2].shutdown(), os.RemoveAll(options[2].Config.DataDir), members[1].shutdown())
	options[1].Config.ListenPeer, options[2].Config.ListenPeer = options[2].Config.ListenPeer, options[1].Config.ListenPeer
	startMember(t, options[1])
	testprocess.Eventually(t, "the member is displaced", func() error {
		m, _ := members[0].member().machine.Member(lost)
		return want(len(m.PeerURLs), 0)
	})
	startMember(t, options[2]).has("k")
}
