// SPDX-License-Identifier: Apache-2.0

package limits

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/test/support/testprocess"
)

var root = state.Identity{Root: true}

// member is a state machine with quotas that are being counted.
type member struct {
	*Quotas
	t  *testing.T
	mu sync.Mutex // orders the entries
}

func startMember(t *testing.T, options kv.Options) *member {
	t.Helper()
	log, fatal := slog.New(slog.DiscardHandler), func(err error) { t.Errorf("fatal: %v", err) }
	options.Dir, options.FS, options.Logger, options.Fatal = "/state", vfs.NewMem(), log, fatal
	store, err := kv.Open(options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() })
	leases, err := lease.Load(state.LeaseReader(store), nil)
	if err != nil {
		t.Fatal(err)
	}
	m := &member{t: t, Quotas: NewQuotas(state.New(state.Config{Store: store, Leases: leases, Logger: log, Fatal: fatal}), log)}
	m.apply(state.MemberSetCommand(root, state.Member{ID: 1, Name: "one", Format: state.Format}))
	m.apply(state.FormatCommand(state.Format))
	var running sync.WaitGroup
	running.Go(func() { m.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return m
}

func (m *member) apply(command []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	results := m.machine.Apply([]state.Entry{{Index: m.machine.AppliedIndex() + 1, Commands: [][]byte{state.Compress(command)}}})
	if _, err := state.ParseResult(results[0]); err != nil {
		m.t.Error(err)
	}
}

func (m *member) store(key string, size int) {
	m.apply(state.PutCommand(root, &pb.PutRequest{Key: []byte(key), Value: bytes.Repeat([]byte("0123456789"), size)[:size]}))
}

func (m *member) put(key string, size int) error {
	err := m.Touch(nil, []byte(key)).Check()
	if err == nil {
		m.store(key, size)
	}
	return err
}

func (m *member) compact() {
	m.apply(state.CompactCommand(root, &pb.CompactionRequest{Revision: m.machine.Store().Revision()}))
}

func (m *member) used() map[string]int64 {
	used := map[string]int64{}
	for _, use := range m.Use() {
		used[string(use.Subject)] = use.Used
	}
	return used
}

func (m *member) awaitUse(want map[string]int64) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the count", func() error {
		if got := m.used(); !maps.Equal(got, want) {
			return fmt.Errorf("got %v, want %v", got, want)
		}
		return nil
	})
}

func isFull(err error) bool { return errors.Is(err, rpctypes.ErrGRPCNoSpace) }

func TestQuotas_HistoryCountsUntilItIsCompacted(t *testing.T) {
	m := startMember(t, kv.Options{})
	m.store("/a/k", 96)
	m.Set([]auth.Quota{{Prefix: "/a/", Bytes: 300}})
	m.awaitUse(map[string]int64{"/a/": 100})
	if err := errors.Join(m.put("/a/k", 96), m.put("/a/k", 96), m.put("/a", 1000), m.put("/b/k", 1000)); err != nil {
		t.Fatal(err)
	}
	if err := m.put("/a/other", 0); !isFull(err) || !m.Use()[0].Reached {
		t.Fatalf("at the quota: %v, %v", err, m.Use())
	}
	m.compact()
	m.awaitUse(map[string]int64{"/a/": 100})
	if err := m.put("/a/k", 1000); err != nil {
		t.Fatalf("after the compaction: %v", err)
	}
	m.Set([]auth.Quota{{Prefix: "/a/", Bytes: 2000}})
	if err := m.put("/a/k", 0); err != nil || m.used()["/a/"] != 1108 {
		t.Errorf("after the quota was raised: %v, %v", err, m.used())
	}
}

func TestQuotas_AllEnclosingPrefixesApply(t *testing.T) {
	m := startMember(t, kv.Options{})
	m.Set([]auth.Quota{{Prefix: "/a", Bytes: 500}, {Prefix: "/a/b/", Bytes: 1}, {Prefix: "/a/c/", Bytes: 1e6}})
	for _, step := range []struct {
		key  string
		size int
		full bool
	}{{"/a/b/k", 0, false}, {"/a/b/k", 0, true}, {"/a/c/k", 0, false}, {"/a/d", 500, false}, {"/a/c/k", 0, true}, {"/b", 0, false}} {
		if err := m.put(step.key, step.size); isFull(err) != step.full {
			t.Errorf("%+v: %v", step, err)
		}
	}
}

// The model adds up the versions that a client can still read, and the deletions between them.
func TestQuotas_UseIsExactUnderRandomWrites(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(seed, 0))
			m := startMember(t, kv.Options{LargeDeleteBytes: 200})
			text := func(length int) (s string) {
				for range length {
					s += []string{"a", "b", "\xff"}[random.IntN(3)]
				}
				return s
			}
			var quotas []auth.Quota
			for _, prefix := range []string{"a", "aa", "aab", "a\xff", "ba", "\xff\xff"} {
				quotas = append(quotas, auth.Quota{Prefix: prefix, Bytes: 1 << 40})
			}
			live, stored := map[string]int{}, map[string]int{}
			for step := range 600 {
				switch key := text(1 + random.IntN(4)); {
				case step == 100:
					m.Set(quotas)
				case step%200 == 150:
					m.compact()
					stored = maps.Clone(live)
				case step%20 == 5:
					end := key[:1] + "\xff\xff\xff\xff"
					m.apply(state.DeleteRangeCommand(root, &pb.DeleteRangeRequest{Key: []byte(key[:1]), RangeEnd: []byte(end)}))
					for k := range live {
						if k[0] == key[0] {
							stored[k] += len(k)
							delete(live, k)
						}
					}
				default:
					size := random.IntN(3000)
					m.store(key, size)
					live[key] = len(key) + size
					stored[key] += live[key]
				}
			}
			want := map[string]int64{}
			for _, q := range quotas {
				for key, size := range stored {
					if strings.HasPrefix(key, q.Prefix) {
						want[q.Prefix] += int64(size)
					}
				}
				want[q.Prefix] += 0
			}
			m.awaitUse(want)
		})
	}
}

func TestQuotas_AreCountedAgainAfterACheckpoint(t *testing.T) {
	leader, m := startMember(t, kv.Options{}), startMember(t, kv.Options{})
	m.Set([]auth.Quota{{Prefix: "/a/", Bytes: 100}})
	m.awaitUse(map[string]int64{"/a/": 0})
	leader.store("/a/k", 96)
	checkpoint, err := leader.machine.Checkpoint(leader.machine.AppliedIndex())
	if err != nil {
		t.Fatal(err)
	}
	defer checkpoint.Close()
	var stream bytes.Buffer
	if _, err := checkpoint.WriteTo(&stream); err != nil {
		t.Fatal(err)
	}
	prepared, err := m.machine.PrepareRestore(&stream)
	if err != nil {
		t.Fatal(err)
	}
	defer prepared.Close()
	if err := prepared.Install(); err != nil {
		t.Fatal(err)
	}
	m.awaitUse(map[string]int64{"/a/": 100})
}
