// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

func newMachine(t testing.TB) *Machine {
	t.Helper()
	return openMachine(t, vfs.NewMem(), func(err error) { t.Errorf("fatal: %v", err) })
}

func openMachine(t testing.TB, fs vfs.FS, fatal func(error)) *Machine {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	store, err := kv.Open(kv.Options{Dir: "state", FS: fs, Logger: log, Fatal: fatal})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() }) // some tests close it themselves
	leases, err := lease.Load(LeaseReader(store), nil)
	if err != nil {
		t.Fatal(err)
	}
	return New(Config{Store: store, Leases: leases, Logger: log, Fatal: fatal})
}

func hashOf(t testing.TB, m *Machine) kv.Hash {
	t.Helper()
	h, err := m.Store().HashKV(0)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// term is the term of all entries, unless a test sets another.
const term = 3

func mustApply(t testing.TB, m *Machine, index uint64, commands ...[]byte) [][]byte {
	t.Helper()
	results := m.Apply([]Entry{{Index: index, Term: term, Commands: commands}})
	if len(results) != len(commands) {
		t.Fatalf("%d results for %d commands", len(results), len(commands))
	}
	return results
}

func put(key, value string) []byte {
	return PutCommand(Identity{Root: true}, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
}

func TestApply_SkipsAppliedEntries(t *testing.T) {
	m := newMachine(t)
	mustApply(t, m, 1, put("a", "1"))
	mustApply(t, m, 2, put("a", "2"))
	before := hashOf(t, m)
	results := m.Apply([]Entry{
		{Index: 1, Commands: [][]byte{put("a", "1")}},
		{Index: 2, Commands: [][]byte{put("a", "2")}},
	})
	if len(results) != 2 || results[0] != nil || results[1] != nil {
		t.Errorf("a replay returned %q", results)
	}
	if after := hashOf(t, m); after != before {
		t.Errorf("a replay changed the state from %v to %v", before, after)
	}
}

func TestPersist_RecordsIndexesWithoutCommands(t *testing.T) {
	fs := vfs.NewCrashableMem()
	m := openMachine(t, fs, func(err error) { t.Errorf("fatal: %v", err) })
	mustApply(t, m, 3, put("a", "1"))
	if err := m.Persist(9); err != nil {
		t.Fatal(err)
	}
	crashed := openMachine(t, fs.CrashClone(vfs.CrashCloneCfg{}), func(err error) { t.Errorf("fatal: %v", err) })
	if got := crashed.AppliedIndex(); got != 9 {
		t.Errorf("applied index %d after a crash, want 9", got)
	}
	if r, err := crashed.Range(Identity{}, &pb.RangeRequest{Key: []byte("a")}, nil); err != nil || r.Count != 1 {
		t.Errorf("the key is missing after a crash: %+v %v", r, err)
	}
}

func TestCluster_IsFormedOnce(t *testing.T) {
	m := newMachine(t)
	mustApply(t, m, 1, FormCommand(42))
	if id, err := m.Cluster(); id != 42 || err != nil {
		t.Errorf("cluster %d, %v", id, err)
	}
	results := mustApply(t, m, 2, FormCommand(42), FormCommand(43))
	if _, err := ParseResult(results[0]); err != nil {
		t.Errorf("the same cluster again: %v", err)
	}
	if _, err := ParseResult(results[1]); !errors.Is(err, ErrFormed) {
		t.Errorf("another cluster: %v, want ErrFormed", err)
	}
}

func TestApply_UnknownCommandStopsTheMember(t *testing.T) {
	for name, command := range map[string][]byte{
		"version 0":       {0, byte(kindPut), 0, 0},
		"an unknown kind": {commandVersion, 200, 0, 0},
		"cut":             {commandVersion},
		"not a request":   append(appendPrefix(nil, kindPut, Identity{}), 0xff),
	} {
		t.Run(name, func(t *testing.T) {
			var fatal error
			m := openMachine(t, vfs.NewMem(), func(err error) { fatal = err })
			if results := m.Apply([]Entry{{Index: 1, Commands: [][]byte{command}}}); results != nil {
				t.Errorf("got results %q", results)
			}
			if fatal == nil {
				t.Error("Fatal was not called")
			}
			if results := m.Apply([]Entry{{Index: 2, Commands: [][]byte{put("a", "1")}}}); results != nil {
				t.Errorf("applied after the failure: %q", results)
			}
			if got := m.AppliedIndex(); got != 0 {
				t.Errorf("applied index %d", got)
			}
		})
	}
}

func FuzzCommand(f *testing.F) {
	f.Add(put("a", "1"))
	f.Add(FormCommand(7))
	f.Add(RevokeOwnedCommand(Identity{Root: true}, "app", []int64{1, -1}))
	f.Add(LedgerCommand(time.Unix(1, 0), []Op{{Bucket: "b", Key: []byte("k"), Value: []byte("v"), If: Equals, Old: []byte("o")}}))
	f.Add(ExpireCommand(term, []lease.Ref{{ID: 1, Granted: 2}}))
	f.Fuzz(func(t *testing.T, command []byte) {
		if k, id, body, err := splitCommand(command); err == nil {
			if again := append(appendPrefix(nil, k, id), body...); len(again) > len(command) {
				t.Errorf("%x grew to %x", command, again)
			}
			_, _, _ = decodeOps(body) // must not panic
			_, _ = readUvarints(body, 2)
			_, _, _ = decodeRevokeOwned(body)
		}
		_, _ = ParseResult(command)
	})
}

// failing returns a machine whose disk fails all writes once diskFails is set, and
// the errors passed to Fatal. They may come from a goroutine of the store.
func failing(t *testing.T) (m *Machine, diskFails *atomic.Bool, reported chan error) {
	t.Helper()
	diskFails, reported = new(atomic.Bool), make(chan error, 8)
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if diskFails.Load() && (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpFileWrite) {
			return errorfs.ErrInjected
		}
		return nil
	}))
	return openMachine(t, fs, func(err error) { reported <- err }), diskFails, reported
}

// raft truncates its log after Persist returns nil.
func TestPersist_FailsWithTheFlush(t *testing.T) {
	m, diskFails, reported := failing(t)
	mustApply(t, m, 1, put("a", "1"))
	diskFails.Store(true)
	if err := m.Persist(1); !errors.Is(err, kv.ErrFailed) {
		t.Errorf("persist: %v, want ErrFailed", err)
	}
	if err := <-reported; err == nil {
		t.Error("Fatal got no cause")
	}
}

func TestApply_FailedCommitReturnsNoResults(t *testing.T) {
	m, diskFails, reported := failing(t)
	mustApply(t, m, 1, put("a", "1"))
	diskFails.Store(true)
	_ = m.Persist(1) // the store refuses writes from now on
	<-reported
	if results := m.Apply([]Entry{{Index: 2, Commands: [][]byte{put("a", "2")}}}); results != nil {
		t.Errorf("got results %q", results)
	}
	if err := <-reported; !errors.Is(err, kv.ErrFailed) {
		t.Errorf("Fatal got %v, want ErrFailed", err)
	}
}

// An entry that could not be applied must not count as applied, because the log
// would not replay it.
func TestPersist_RefusesAfterAFailure(t *testing.T) {
	fs := vfs.NewCrashableMem()
	m := openMachine(t, fs, func(error) {})
	mustApply(t, m, 1, put("a", "1"))
	if results := m.Apply([]Entry{{Index: 2, Commands: [][]byte{{commandVersion, 200, 0, 0}}}}); results != nil {
		t.Fatalf("got results %q", results)
	}
	if err := m.Persist(3); err == nil {
		t.Error("persisted what was not applied")
	}
	crashed := openMachine(t, fs.CrashClone(vfs.CrashCloneCfg{}), func(error) {})
	if left := crashed.AppliedIndex(); m.AppliedIndex() != 1 || left > 1 {
		t.Errorf("applied index %d, %d after a crash: want at most 1", m.AppliedIndex(), left)
	}
}

func TestApply_ManyEntriesAdvanceToTheNewest(t *testing.T) {
	m := newMachine(t)
	results := m.Apply([]Entry{
		{Index: 3, Commands: [][]byte{put("a", "1")}},
		{Index: 4, Commands: [][]byte{put("a", "2"), put("a", "3")}},
		{Index: 7, Commands: [][]byte{put("a", "4")}},
	})
	if len(results) != 4 || m.AppliedIndex() != 7 {
		t.Errorf("%d results, applied index %d: want 4 and 7", len(results), m.AppliedIndex())
	}
}

// raft may ask to persist an index that the state has passed.
func TestPersist_NeverLowersTheAppliedIndex(t *testing.T) {
	m := newMachine(t)
	mustApply(t, m, 9, put("a", "1"))
	if err := m.Persist(5); err != nil {
		t.Fatal(err)
	}
	if got := m.AppliedIndex(); got != 9 {
		t.Errorf("applied index %d, want 9", got)
	}
}
