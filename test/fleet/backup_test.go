// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestBackups_RestoreWhatStatusPromised(t *testing.T) { runSequences(t, 4, drawBackups, runBackups) }

func runBackups(t *testing.T, seed uint64, events []string) {
	s := newSite(t)
	defer s.close(seed, events)
	for _, event := range events {
		do, err := parseBackupEvent(event)
		s.must(err)
		s.begin(event)
		do(s)
		s.checkBackup()
		if t.Failed() {
			return
		}
	}
	t.Logf("%d events, %d histories, %d restores", len(events), len(s.histories), s.restores)
}

// site is a fleet whose members share one backup target, and the test's own record of
// what they have acknowledged. One goroutine uses it.
type site struct {
	*fleet
	production []*machine
	recipients map[string]string   // by their names in events
	recipient  map[*machine]string // the name of the one in its settings
	unmounted  bool

	histories []*history // of production, the oldest first
	branched  bool       // the target may have a history that is not in production's lineage
	highest   int64      // revision that production's clients have seen
	moment    *moment    // of the last mark
	snapshot  *moment    // the last one

	valid    []string // directories of certificates; the first is never revoked
	revoked  []*revocation
	names    int // number of keys, users and certificates
	restores int
	checked  string // what the last check has depended on, which many events leave as it is
}

// history is what one cluster has acknowledged, after what it has inherited.
type history struct {
	cluster   string
	inherited int // number of changes
	changes   []change
	revision  int64            // the highest that it has returned
	stored    map[*machine]int // number of changes that a data directory has for certain

	promised int  // number of changes that its backup must have; -1: status has promised nothing
	mistyped bool // the backup may end in objects for the wrong recipient

	drills []string // the clusters of the careless drills since its start
}

// change adds or deletes an item, which is a key or a user. A revocation has none.
type change struct {
	item     string
	deleted  bool
	revision int64     // of a write, otherwise 0
	at       time.Time // after its acknowledgement
}

// revocation is a certificate that production has revoked.
type revocation struct {
	dir      string
	changes  int  // the current history knows of it if it has this many
	archived bool // status has promised that the target has it
}

// moment is a state of production to which a restore can go back.
type moment struct {
	*history
	length   int
	revision int64
	time     time.Time
	file     string // of a snapshot
}

func newSite(t *testing.T) *site {
	s := &site{fleet: newFleet(t), recipients: map[string]string{"none": "none"}, recipient: map[*machine]string{}}
	var identities string
	for _, name := range []string{"first", "second", "wrong"} {
		id := testage.NewIdentity()
		s.recipients[name] = id.Recipient().String()
		if name != "wrong" {
			identities += id.String() + "\n"
		}
	}
	s.must(os.WriteFile(s.path("identity.txt"), []byte(identities), 0o600))
	s.must(os.MkdirAll(s.target(), 0o700))
	s.mount()
	return s
}

// target is the path for restores. Members use another, which unmount breaks.
func (s *site) target() string { return s.path("disk/backups") }

func (s *site) current() *history { return s.histories[len(s.histories)-1] }

// members returns the machines whose data directories are in the current cluster.
func (s *site) members() []*machine {
	return slices.DeleteFunc(slices.Clone(s.production), func(m *machine) bool { return identityOf(m.dataDir()).Cluster != s.current().cluster })
}

// serving returns the members that run, or none if they are no majority.
func (s *site) serving() []*machine {
	members := s.members()
	running := slices.DeleteFunc(slices.Clone(members), func(m *machine) bool { return !m.runs() })
	if 2*len(running) <= len(members) {
		return nil
	}
	return running
}

// member returns a member that serves, or fails the test.
func (s *site) member() *machine {
	serving := s.serving()
	if len(serving) == 0 {
		s.t.Fatal("the event needs a quorum")
	}
	return serving[len(serving)-1]
}

// eventually repeats an idempotent step, because a starved cluster loses its leader.
func (s *site) eventually(what string, try func() error) {
	s.t.Helper()
	testprocess.Eventually(s.t, what, try)
}

// record adds an acknowledged change to the current history.
func (s *site) record(c change) {
	c.at = time.Now()
	s.current().changes = append(s.current().changes, c)
}

// sync waits until the serving members have applied all changes.
func (s *site) sync() {
	for _, m := range s.serving() {
		m.awaitServing()
		s.current().stored[m] = len(s.current().changes)
	}
}

// seeRevision checks rule 6 on a revision that a client must not have seen before.
func (s *site) seeRevision(revision int64) {
	if revision <= s.highest {
		s.t.Errorf("rule 6: revision %d follows revision %d", revision, s.highest)
	}
	s.current().revision, s.highest = revision, max(s.highest, revision)
}

// items returns the state after the first n changes, sorted.
func (h *history) items(n int) (items []string) {
	for _, c := range h.changes[:n] {
		if c.deleted {
			items = slices.DeleteFunc(items, func(item string) bool { return item == c.item })
		} else if c.item != "" {
			items = append(items, c.item)
		}
	}
	slices.Sort(items)
	return items
}

// match returns the highest number of changes, up to a limit, that leads to a state, or -1.
func (h *history) match(items []string, limit int) int {
	for limit >= 0 && !slices.Equal(items, h.items(limit)) {
		limit--
	}
	return limit
}

// upTo returns the number of changes up to the write of a revision.
func (h *history) upTo(revision int64) int {
	for i, c := range slices.Backward(h.changes) {
		if c.revision != 0 && c.revision <= revision {
			return i + 1
		}
	}
	return 0
}

// items returns the keys and users of a member, sorted, and its revision.
func (m *machine) items() (items []string, revision int64) {
	testprocess.Eventually(m.fleet.t, "machine "+m.label+" serves", func() (err error) {
		if !m.runs() {
			m.fleet.t.Fatalf("machine %s has exited", m)
		}
		items, err = call(m, patience, func(ctx context.Context, conn *grpc.ClientConn) (items []string, _ error) {
			keys, err := etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
			if err != nil {
				return nil, err
			}
			revision = keys.Header.Revision
			for _, kv := range keys.Kvs {
				items = append(items, string(kv.Key))
				if string(kv.Value) != valueOf(string(kv.Key)) {
					m.fleet.t.Errorf("rule 5: %s is %q on machine %s", kv.Key, kv.Value, m)
				}
			}
			users, err := etcdserverpb.NewAuthClient(conn).UserList(ctx, &etcdserverpb.AuthUserListRequest{})
			return append(items, users.GetUsers()...), err
		})
		return err
	})
	slices.Sort(items)
	return items, revision
}

// readPromise asks for the status as cleatctl does, and records what it promises. It
// reports whether no write would be lost.
func (s *site) readPromise() (complete bool, err error) {
	h, asked := s.current(), time.Now()
	status, err := call(s.member(), patience, func(ctx context.Context, conn *grpc.ClientConn) (*admin.StatusResponse, error) {
		return admin.NewAdminClient(conn).Status(ctx, &admin.StatusRequest{Members: true})
	})
	backup := status.GetBackups().GetContinuous()
	if err != nil || backup.GetRevision() == 0 || status.GetRaft().GetLeader() == 0 {
		return false, fmt.Errorf("status promises nothing: %v, %w", backup, err)
	}
	exposure := backup.GetExposure().AsDuration()
	if s.agreesOnWrong() { // nobody but the operator can know that
		return exposure == 0, nil
	}
	n := max(h.inherited, h.upTo(backup.GetRevision()))
	for n < len(h.changes) && h.changes[n].at.Before(asked.Add(-exposure)) {
		n++
	}
	if n > h.promised {
		s.note("status promises %d of %d changes: revision %d, exposure %v", n, len(h.changes), backup.GetRevision(), exposure)
	}
	s.promise(n)
	h.mistyped = h.mistyped && exposure > 0
	return exposure == 0, nil
}

// promise records that the backup has the first n changes of the current history.
func (s *site) promise(n int) {
	s.current().promised = max(s.current().promised, n)
	for _, r := range s.revoked {
		r.archived = r.archived || r.changes <= n
	}
}

// agreesOnWrong reports whether all members have the recipient whose identity nobody has.
func (s *site) agreesOnWrong() bool {
	return !slices.ContainsFunc(s.members(), func(m *machine) bool { return s.recipient[m] != "wrong" })
}

// lastPromised returns the latest history of which status has promised a backup, or nil.
func (s *site) lastPromised() *history {
	for _, h := range slices.Backward(s.histories) {
		if h.promised >= 0 {
			return h
		}
	}
	return nil
}

// checkBackup follows each event. It checks rule 7 on the members, and restores the
// latest state on a copy of the data directory of one.
func (s *site) checkBackup() {
	s.sync()
	for _, m := range s.serving() {
		s.checkRevoked(m, s.revoked)
	}
	if len(s.serving()) > 0 {
		_, _ = s.readPromise() // after an error, the earlier promise holds
		s.checkRecipients()
	}
	if s.lastPromised() == nil {
		return
	}
	var original *machine
	if members := s.members(); len(members) > 0 {
		original = members[0]
	}
	inputs := fmt.Sprint(s.objects(), original, len(s.histories), len(s.current().changes), s.lastPromised().promised, s.current().mistyped)
	if inputs != s.checked {
		s.checked = inputs
		s.rehearse(original, "").kill()
	}
}

var reportsRecipients = regexp.MustCompile(`backup-recipients are not the cluster's`)

// checkRecipients checks that the target has no plaintext, and that status reports members whose
// settings differ.
func (s *site) checkRecipients() {
	if plain, _ := filepath.Glob(filepath.Join(s.target(), "*", "*.zst")); plain != nil { // the pattern is valid
		s.t.Fatalf("rule 5: %q are in plaintext", plain)
	}
	distinct := map[string]bool{}
	for _, m := range s.serving() {
		distinct[s.recipient[m]] = true
	}
	delete(distinct, "omitted")
	if len(distinct) < 2 {
		return
	}
	s.eventually("rule 5: status reports different recipients", func() error {
		if output, err := s.member().ctl("status"); !reportsRecipients.MatchString(output) {
			return errors.Join(errors.New(output), err)
		}
		return nil
	})
}

// rehearse restores the latest state on a spare machine with a copy of the disk of
// another, or with an empty disk. It returns the machine, which runs.
func (s *site) rehearse(original *machine, settings string) *machine {
	spare := s.machine("spare")
	spare.settings = settings
	s.must(os.RemoveAll(spare.dataDir()))
	if original != nil {
		thaw := original.freeze()
		s.copyDir(original.dataDir(), spare.dataDir())
		thaw()
		s.must(os.RemoveAll(filepath.Join(spare.dataDir(), "kept")))
	}
	s.restoreOn(spare, original, s.latest())
	return spare
}

// objects returns the paths of the pieces and bases in the target.
func (s *site) objects() []string {
	paths, _ := filepath.Glob(filepath.Join(s.target(), "*", "*")) // the pattern is valid
	return slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, ".part") })
}
