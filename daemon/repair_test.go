// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

const repairKeys, repairSize = 20, 4 << 10

// repairCluster is three voters with some keys. The tests corrupt the last one.
type repairCluster struct {
	t       *testing.T
	members []*testMember
	options []Options
}

func startRepairCluster(t *testing.T, change func(*Options)) *repairCluster {
	t.Helper()
	c := &repairCluster{t: t}
	c.members = startThreeWith(t, func(o *Options) {
		o.Config.HashInterval = 0 // neither a scrub nor a comparison
		o.faults.raft = func(c *raft.Config) { c.SegmentBytes = 1 << 20 }
		change(o)
		c.options = append(c.options, *o)
	})
	for i := range repairKeys {
		must(t, c.members[0].put(fmt.Sprint(i), repairSize))
	}
	return c
}

// stop stops a member that the others have heard from, and returns its ID.
func (c *repairCluster) stop(i int) uint64 {
	c.t.Helper()
	m := c.members[i]
	m.awaitKeys()
	m.awaitKnown(slices.DeleteFunc(slices.Clone(c.members), func(other *testMember) bool { return other == m || other.closed })...)
	testprocess.Eventually(c.t, "the addresses are noted", func() error {
		noted, _ := m.d.process.Dir.ReadPeers()
		return want(len(noted), 2)
	})
	must(c.t, m.shutdown())
	return m.d.process.Dir.MemberID()
}

func (c *repairCluster) start(i int) *testMember {
	c.t.Helper()
	c.members[i] = startMember(c.t, c.options[i])
	return c.members[i]
}

func (c *repairCluster) file(i int, pattern string) string {
	c.t.Helper()
	found, _ := filepath.Glob(filepath.Join(c.options[i].Config.DataDir, pattern))
	if len(found) == 0 {
		c.t.Fatalf("there is no %s", pattern)
	}
	return found[len(found)-1]
}

// corrupt makes the next start of a stopped member fail in its store.
func (c *repairCluster) corrupt(i int) {
	c.t.Helper()
	write(c.t, filepath.Join(c.options[i].Config.DataDir, "state", kv.CorruptFile), "\nbit rot\n")
}

// withDir opens the data directory of a stopped member.
func (c *repairCluster) withDir(i int, use func(*datadir.Dir) error) {
	c.t.Helper()
	d, err := datadir.Open(c.options[i].Config.DataDir, c.options[i].Config.RaftLog)
	must(c.t, err)
	must(c.t, use(d), d.Close())
}

// awaitRepaired waits for a voter with a new ID, the old name and address, and all keys.
func (c *repairCluster) awaitRepaired(i int, old uint64) {
	c.t.Helper()
	m, config := c.members[i], c.options[i].Config
	m.awaitStatus(func(s *admin.StatusResponse) error {
		if s.MemberId == old || s.Raft.Learner || s.Raft.Leader == 0 {
			return fmt.Errorf("member %x has %v", s.MemberId, s.Raft)
		}
		return nil
	})
	m.awaitKeys()
	if all := m.list(); len(all) != 3 || all[config.Name].id == old || !slices.Equal(all[config.Name].peer, []string{"https://" + config.ListenPeer}) {
		c.t.Fatalf("the members are %v", all)
	}
}

func (m *testMember) awaitKeys() {
	m.t.Helper()
	testprocess.Eventually(m.t, "a linearizable read", func() error { return second(m.client.Get(testContext(m.t), "0", clientv3.WithCountOnly())) })
	m.checkKeys(repairKeys, repairSize)
}

func (m *testMember) wantRefusal(parts ...string) {
	m.t.Helper()
	err := m.awaitExit()
	if !errors.Is(err, ErrConfig) || slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(err.Error(), p) }) {
		m.t.Fatalf("it exited with %v, want %q", err, parts)
	}
}

func (c *repairCluster) wantMember(id uint64) {
	c.t.Helper()
	if got := c.members[0].list()["three"]; got == nil || got.id != id {
		c.t.Fatalf("the member is %v, want %x", got, id)
	}
}

func TestRepair_ReplacesAMemberWhateverIsCorrupt(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.RepairsPerDay = 5 })

	old := c.stop(2) // a table, which only a read finds
	flip(t, c.file(2, "state/*.blob"), byteAt(50))
	m := c.start(2)
	testprocess.Eventually(t, "the log is replayed", func() error { return second(m.client.Get(testContext(t), "none")) })
	go func() { _, _ = m.client.Get(t.Context(), "", clientv3.WithPrefix()) }() // it fails
	if err := m.awaitExit(); !errors.Is(err, kv.ErrCorruptFile) || errors.Is(err, ErrConfig) {
		t.Fatalf("systemd would not restart it after %v", err)
	}
	c.start(2)
	c.awaitRepaired(2, old)

	for _, corruption := range []func(){
		func() { flip(t, c.file(2, "state/MANIFEST-*"), byteAt(30)) },
		func() { flip(t, c.file(2, "raft/wal/*.wal"), byteAt(0)) },
		func() { flip(t, c.file(2, "raft/stable.db"), afterEach("Current")) },
		func() { must(t, os.RemoveAll(c.file(2, "raft"))) },
	} {
		old = c.stop(2)
		corruption()
		c.start(2)
		c.awaitRepaired(2, old)
	}
	c.members[0].awaitFinding(doctor.Warning, "three was repaired at")
	if recent, unfinished := c.members[2].metric("cleat_repairs_recent"), c.members[2].metric("cleat_repairs_unfinished"); recent != 5 || unfinished != 0 {
		t.Errorf("%v recent repairs, %v unfinished", recent, unfinished)
	}
	testprocess.Eventually(t, "the audit event", func() error {
		events, err := c.members[0].audited()
		return errors.Join(err, want(slices.ContainsFunc(events, func(e *admin.AuditEvent) bool { return e.Subject == old && e.By == "repair" }), true))
	})

	old = c.stop(2)
	c.corrupt(2)
	c.options[2].Config.RepairsPerDay = 1 // the last three repairs had no proof, so their data stays
	c.start(2).awaitWaiting("cleatctl kept delete")
	must(t, c.members[2].shutdown())
	c.options[2].Config.RepairsPerDay = 5
	c.start(2).wantRefusal("bit rot", "repairs-per-day = 5", "disk", "member remove "+hexid.Padded(old))
	c.wantMember(old)

	o := advertisedOptions(t, "restored")
	key, err := os.ReadFile(c.file(0, "pki/cluster.key"))
	must(t, err)
	restored := startMember(t, restoredAt(t, o, restore.Options{File: c.members[0].backup(), ClusterKey: key}))
	restored.awaitKeys()
	if unfinished := restored.metric("cleat_repairs_unfinished"); unfinished != 0 {
		t.Errorf("a restored cluster has %v unfinished repairs", unfinished)
	}
}

func TestRepair_FollowsTheLossOfARunningLog(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	old := c.stop(2)
	m := c.start(2)
	m.awaitKeys()
	testprocess.Eventually(t, "the log is deleted", func() error { return os.RemoveAll(filepath.Join(c.options[2].Config.DataDir, "raft")) })
	for _, size := range []int{600 << 10, 600 << 10, 600 << 10, repairSize} { // they need a new segment
		testprocess.Eventually(t, "a put", func() error { return c.members[0].put("0", size) })
	}
	if err := m.awaitExit(); err == nil || errors.Is(err, ErrConfig) {
		t.Fatalf("systemd would not restart it after %v", err)
	}
	c.start(2)
	c.awaitRepaired(2, old)
}

func TestRepair_DeletesOnlyWhatTheClusterHas(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.HashInterval, o.Config.RepairsPerDay = time.Hour, 3 })
	old := c.stop(2)
	must(t, os.RemoveAll(c.file(2, "raft"))) // nothing says where its history ended
	c.start(2)
	c.awaitRepaired(2, old)
	unproven := c.members[2].awaitKept(1)[0].Name

	old = c.stop(2)
	c.corrupt(2)
	c.start(2)
	c.awaitRepaired(2, old)
	if s, _ := c.members[2].memberStatus(); len(s.Kept) != 2 || !s.Kept[1].Temporary {
		t.Fatalf("before a comparison, it keeps %v", s.Kept)
	}
	testprocess.Eventually(t, "a comparison", func() error {
		leader, _ := awaitLeaderOf(c.members)
		return want(leader.newComparison().Compare(testContext(t)), true)
	})
	if kept := c.members[2].awaitKept(1); kept[0].Name != unproven {
		t.Errorf("it keeps %v, want %s", kept, unproven)
	}
}

func TestRepair_WaitsForAHealthyMajority(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.ListenMetrics = testprocess.FreeAddress(t) })
	old := c.stop(2)
	c.stop(1)
	c.corrupt(2)
	c.start(2).awaitWaiting("no leader")
	for path, code := range map[string]int{"/livez": 200, "/metrics": 200, "/readyz": 503} {
		r, err := http.Get("http://" + c.options[2].Config.ListenMetrics + path)
		must(t, err)
		text, _ := io.ReadAll(r.Body)
		r.Body.Close()
		if r.StatusCode != code || path == "/metrics" && !strings.Contains(string(text), "cleat_member_corrupt 1") {
			t.Errorf("%s: %d, %s", path, r.StatusCode, text)
		}
	}
	must(t, c.members[2].shutdown())

	// The second voter runs, but knows of corruption too.
	c.withDir(1, func(d *datadir.Dir) error { return d.NoteRepair(datadir.Repair{Cause: "a flipped bit"}) })
	c.start(1)
	c.start(2).awaitWaiting("no healthy majority: two is corrupt")
	c.members[0].awaitFinding(doctor.Fault, "it has a corrupt file (a flipped bit), and is not repaired yet: the other voters are no healthy majority")
	c.members[1].mustPut("the quorum", "stays")
	c.wantMember(old)

	must(t, c.members[1].shutdown())
	c.start(1) // it was a false alarm
	c.awaitRepaired(2, old)
}

// The checkpoint for the successor would stop the second voter, and with it the quorum.
func TestRepair_VerifiesTheOtherVotersFirst(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	old := c.stop(2)
	c.stop(1)
	c.corrupt(2)
	flip(t, c.file(1, "state/*.blob"), byteAt(50))
	c.start(1)
	c.start(2).awaitWaiting("no healthy majority: two is corrupt")
	c.wantMember(old)
}

func TestRepair_WaitsForAnAlarmAndAWrongClock(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	m := c.members[2].member()
	testprocess.Eventually(t, "a refusal of the clock", func() error {
		leader, _ := awaitLeaderOf(c.members)
		request := fmt.Appendf(nil, `{"member":%d,"nonce":%d,"limit":2,"time":"2001-01-01T00:00:00Z"}`, m.Dir.MemberID(), m.consensus.incarnations.ID())
		response, err := leader.member().repairs.get().Handle(testContext(t), request)
		if strings.Contains(string(response), `"invited"`) {
			t.Fatal("a machine that no member would admit is invited")
		}
		return errors.Join(err, want(strings.Contains(string(response), "set the clocks"), true))
	})

	old := c.stop(2)
	c.corrupt(2)
	blameLast(t, c.members)
	c.start(2).awaitWaiting("a CORRUPT alarm is raised")
	c.members[0].disarmAll()
	c.awaitRepaired(2, old)
}

func TestRepair_GivesALockedMemberNoClusterKey(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	testprocess.Eventually(t, "the lock", func() error { return c.members[2].member().certificates.authority.Lock(testContext(t), true) })
	old := c.stop(2)
	c.corrupt(2)
	c.start(2).awaitWaiting("its CA is locked")
	c.wantMember(old)
}

func TestRepair_KeepsALearnerALearner(t *testing.T) {
	o := advertisedOptions(t, "two")
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, o)
	old := two.join(one.invite(&admin.InviteRequest{Learner: true}))
	one.mustPut("k", "v")
	two.has("k")
	must(t, two.shutdown())
	write(t, filepath.Join(o.Config.DataDir, "state", kv.CorruptFile), "")
	two = startMember(t, o)
	two.awaitStatus(func(s *admin.StatusResponse) error {
		record, _ := one.member().storage.machine.Member(s.MemberId)
		return want(s.MemberId != old && record.Learner, true)
	})
	two.has("k")
}

func TestRepair_IsFinishedByAnotherMachineWithTheName(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	c.interrupt()
	m := startMember(t, advertisedOptions(t, "three"))
	m.join(c.members[0].invite(&admin.InviteRequest{}))
	m.awaitVoter()
	m.awaitKeys()
	if unfinished := m.metric("cleat_repairs_unfinished"); unfinished != 0 {
		t.Errorf("%v repairs are unfinished", unfinished)
	}
}

// interrupt corrupts the last member, and stops its repair after the removal: the file keeps
// it from storing its next identity.
func (c *repairCluster) interrupt() (old uint64) {
	c.t.Helper()
	old = c.stop(2)
	c.corrupt(2)
	obstacle := filepath.Join(c.options[2].Config.DataDir, "joining")
	write(c.t, obstacle, "")
	c.start(2).awaitWaiting("it was removed, and is not admitted again yet")
	must(c.t, c.members[2].shutdown(), os.Remove(obstacle))
	c.members[0].awaitFinding(doctor.Fault, "three was removed for its repair")
	return old
}

func TestRepair_ResumesAfterARestart(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.RepairsPerDay = 9 })
	old := c.interrupt()
	c.start(2)
	c.awaitRepaired(2, old)

	old = c.interrupt() // before it has learned of its removal
	must(t, os.Remove(c.file(2, datadir.RemovedNote)))
	c.start(2)
	c.awaitRepaired(2, old)

	old = c.stop(2) // with a token that the cluster has replaced
	c.corrupt(2)
	stale := c.members[0].invite(&admin.InviteRequest{}).Token
	c.withDir(2, func(d *datadir.Dir) error { return d.NoteRepair(datadir.Repair{Cause: "bit rot", Token: stale}) })
	c.start(2)
	c.awaitRepaired(2, old)

	old = c.interrupt() // and an administrator retires the machine meanwhile
	c.members[0].removeID(old)
	c.start(2).wantRefusal("revoked", "was removed from cluster")
	if all := c.members[0].list(); len(all) != 2 || c.members[0].metric("cleat_repairs_unfinished") != 0 {
		t.Errorf("the members are %v, or the repair is still open", all)
	}
}

func TestRepair_RefusesWhatItMustNotReplace(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	id := c.stop(2)
	original := c.options[2]
	// Each case has its own copy of the member, which is corrupt.
	useCopy := func(change func(*datadir.Dir) error) {
		c.options[2] = original
		c.options[2].Config.DataDir = filepath.Join(shortDir(t), "data")
		copyData(t, original.Config.DataDir, c.options[2].Config.DataDir)
		c.corrupt(2)
		c.withDir(2, change)
	}
	wantNoStart := func(says string) {
		t.Helper()
		if _, err := Open(t.Context(), c.options[2]); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), says) {
			t.Fatalf("it starts with %v, want %q", err, says)
		}
	}
	unchanged := func(*datadir.Dir) error { return nil }

	useCopy(unchanged)
	c.options[2].Config.RepairsPerDay = 0
	wantNoStart("cleatd salvage")
	useCopy(func(d *datadir.Dir) error { return d.WriteNote(datadir.OutdatedNote, "it has diverged") })
	wantNoStart("check the data directory: it has diverged")
	useCopy(func(d *datadir.Dir) error { return d.WriteNote(datadir.SupersededNote, "by another") })
	wantNoStart("bit rot")
	useCopy(func(d *datadir.Dir) error {
		return os.WriteFile(filepath.Join(d.Path(), "raft", "recovering"), nil, 0o600)
	})
	wantNoStart("bit rot")

	end, err := c.members[0].member().consensus.node.LogEnd()
	must(t, err)
	for _, applied := range []raft.LogEnd{{Term: 1, Index: end.Index + 1000}, {Term: end.Term + 100, Index: 2}} {
		useCopy(func(d *datadir.Dir) error { return d.NoteRepair(datadir.Repair{Cause: "bit rot", Applied: applied}) })
		c.start(2).wantRefusal("may have the only copy of committed entries", "cleatd salvage")
		wantNoStart("may have the only copy")
	}

	useCopy(unchanged)
	clone := advertisedOptions(t, "three")
	clone.Config.DataDir, c.options[2] = c.options[2].Config.DataDir, original
	c.start(2).awaitKeys()
	startMember(t, clone).wantRefusal("already runs at " + original.Config.ListenPeer)
	c.wantMember(id)
}

func TestRepair_NeedsThreeVoters(t *testing.T) {
	o := advertisedOptions(t, "two")
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, o)
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	two.mustPut("k", "v")
	must(t, two.shutdown())
	write(t, filepath.Join(o.Config.DataDir, "state", kv.CorruptFile), "")
	startMember(t, o).awaitWaiting("a repair needs three voters")
}

// The member is the leader, and serves until its removal.
func TestRepair_FollowsAFindingOfTheScrub(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.HashInterval = time.Hour })
	m, old := c.members[2], c.members[2].d.process.Dir.MemberID()
	m.takeLeadership()
	running := m.member()
	flip(t, c.file(2, "raft/wal/*.wal"), byteAt(50))
	if err := running.services.scrub.Verify(testContext(t)); err == nil {
		t.Fatal("the scrub has found nothing")
	}
	c.awaitRepaired(2, old)
}

func TestRepair_DeletesEarlyWithoutRoomForBothCopies(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.HashInterval = time.Hour })
	old := c.interrupt()
	verified := func(i int) float64 { return c.members[i].metric("cleat_scrub_bytes_total") }
	before := []float64{verified(0), verified(1)}
	o := &c.options[2]
	o.Config.ReserveBytes = fakeReserve
	o.faults.diskSpace = func(dir string) (free, total int64, err error) {
		if kept, _ := filepath.Glob(filepath.Join(dir, "kept", "*")); len(kept) > 0 {
			return 0, 1 << 30, nil
		}
		return 1 << 29, 1 << 30, nil
	}
	c.start(2)
	c.awaitRepaired(2, old)
	c.members[2].awaitKept(0) // without a comparison
	if verified(0) == before[0] || verified(1) == before[1] {
		t.Error("a voter has not verified its files since the removal")
	}
}
