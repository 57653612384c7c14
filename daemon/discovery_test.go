// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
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
		addresses = append(addresses, testprocess.FreeAddress(t))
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
	var members, joining []*testMember
	for _, o := range options {
		m, joins := startMachine(t, o)
		members = append(members, m)
		if joins {
			joining = append(joining, m)
		}
	}
	for _, m := range joining {
		m.awaitAdmission()
	}
	return members
}

// startWaiting starts a machine, and waits until its reason to wait has all parts.
func startWaiting(t *testing.T, o Options, parts ...string) *testMember {
	t.Helper()
	m, _ := startMachine(t, o)
	m.awaitWaiting(parts...)
	return m
}

// startUntilWaiting is startWaiting, and stops the machine again.
func startUntilWaiting(t *testing.T, o Options, parts ...string) {
	t.Helper()
	must(t, startWaiting(t, o, parts...).shutdown())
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
	startUntilWaiting(t, options[0], "cannot join the cluster", options[0].Config.Join[1], "refused")
	startUntilWaiting(t, options[1], "cannot join the cluster", options[0].Config.Join[0], "refused")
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
	startUntilWaiting(t, stranger, "the other machine has another one")
	namesake := options[1]
	namesake.Config.Name = "one"
	startUntilWaiting(t, namesake, "change the setting name")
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
	startUntilWaiting(t, refused, "has the name")
	members[2].awaitKnown(members[0])
	must(t, members[2].shutdown())
	startUntilWaiting(t, namesake(), "may be restarting")
	startUntilWaiting(t, refused, "cleatctl member remove")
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
		m, _ := members[0].member().storage.machine.Member(lost)
		return want(len(m.PeerURLs), 0)
	})
	startMember(t, options[2]).has("k")
}

// A directory may be on a local disk, so that only a machine other than the founder has the backups.
func TestDiscovery_FoundsNoClusterWhileAnyMachineSeesABackup(t *testing.T) {
	lost, backups := testOptions(t, shortDir(t)), t.TempDir()
	continuously(&lost, backups)
	must(t, startMember(t, lost).shutdown())
	options := equalOptions(t, "one", "two")
	continuously(&options[1], backups)
	two := startWaiting(t, options[1], "cleatd restore "+backups)
	one := startWaiting(t, options[0], options[1].Config.ListenPeer, "does not agree")
	one.refusesInit("by itself")
	must(t, one.init(&admin.InitRequest{ForceNewCluster: true}))
	two.awaitVoter()
}

func TestDiscovery_FounderThatHasNobodyToAskNeedsInit(t *testing.T) {
	o := withoutCluster(equalOptions(t, "one")[0])
	m := startWaiting(t, o, "no other machine", "cleatctl init")
	must(t, m.init(new(admin.InitRequest)))
	m.awaitVoter()

	startMember(t, equalOptions(t, "throwaway")[0]).awaitVoter() // with --init-if-empty
}

func TestDiscovery_FounderWaitsForAMemberThatCannotAdmitIt(t *testing.T) {
	options := equalOptions(t, "one", "two")
	options[1].Config.Join = nil
	must(t, startMember(t, options[1]).member().certificates.authority.Lock(testContext(t), false))
	startUntilWaiting(t, options[0], options[1].Config.ListenPeer, "locked")
}

// Automation has replaced the majority at once. Both sides must lead the operator to a recovery.
func TestDiscovery_NewMachinesWaitForTheRecoveryOfTheSurvivor(t *testing.T) {
	options, backups := equalOptions(t, "one", "two"), t.TempDir()
	for i := range options {
		continuously(&options[i], backups)
	}
	members := startTogether(t, options)
	members[1].awaitVoter()
	must(t, members[1].shutdown())
	must(t, os.RemoveAll(options[1].Config.DataDir))
	startWaiting(t, options[1], options[0].Config.ListenPeer+" is a member without a quorum")
	testprocess.Eventually(t, "the survivor knows that the machine is empty", func() error {
		_, found := members[0].memberStatus()
		if why := found["two"].GetUnreached(); !strings.Contains(why, "is in no cluster, and waits") {
			return errors.New(why)
		}
		return nil
	})
}
