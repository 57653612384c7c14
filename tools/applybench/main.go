// SPDX-License-Identifier: Apache-2.0

// Applybench measures the goroutine that applies commands, which limits the writes of a
// member with many cores. It runs the state machine on a store on disk, without raft and
// without clients, and prints its results as JSON.
//
// Bench runs it for its workload apply. It is a program of its own because bench
// imports no package of cleat.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"runtime"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// The note of the table in tools/bench/apply.go repeats these.
const (
	valueBytes = 256
	perBatch   = 256
)

func main() {
	dir := flag.String("dir", "", "an empty `directory` for the store")
	keys := flag.Int("keys", 100_000, "the keys in the store")
	updates := flag.Int("updates", 200_000, "the writes of each kind of update")
	flag.Parse()
	if err := run(*dir, *keys, *updates, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "applybench:", err)
		os.Exit(1)
	}
}

// A result has the time that Apply takes for one kind of write.
type result struct {
	Write string  `json:"write"`
	Wall  float64 `json:"serial_us_per_write"`
	CPU   float64 `json:"goroutine_cpu_us_per_write"`
}

func run(dir string, keys, updates int, stdout io.Writer) (err error) {
	if dir == "" || keys < 1 || updates < 1 {
		return errors.New("-dir is required, and -keys and -updates must be above 0")
	}
	runtime.LockOSThread() // the thread's CPU time is then the goroutine's
	defer runtime.UnlockOSThread()
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	fatal := func(err error) { log.Error("the store has failed", "cause", err) }
	// These are the largest caches that cleatd uses.
	store, err := kv.Open(kv.Options{Dir: dir, MemtableBytes: 24 << 20, EventCacheBytes: 8 << 20, Logger: log, Fatal: fatal})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	leases, err := lease.Load(state.LeaseReader(store), nil)
	if err != nil {
		return err
	}
	w := writer{
		machine: state.New(state.Config{Store: store, Leases: leases, Logger: log, Fatal: fatal}),
		random:  rand.NewChaCha8([32]byte{}), revisions: make([]int64, keys),
	}
	results, err := w.measureAll(updates)
	if err != nil {
		return err
	}
	return json.NewEncoder(stdout).Encode(results)
}

// A writer makes commands that each raise the revision by one.
type writer struct {
	machine   *state.Machine
	random    *rand.ChaCha8
	revisions []int64 // of each key
}

var caller = state.Identity{Name: "bench"}

func (w writer) measureAll(updates int) (results []result, _ error) {
	w.apply([][]byte{
		state.MemberSetCommand(state.Identity{Root: true}, state.Member{ID: 1, Name: "bench", Format: state.Format}),
		state.FormatCommand(state.Format),
	})
	next := func(i int) int { return i }
	random := func(int) int { return int(w.random.Uint64() % uint64(len(w.revisions))) }
	for _, phase := range []struct {
		name    string // empty: it only fills the caches
		writes  int
		key     func(int) int
		command func(int) []byte
	}{
		{"put of a new key", len(w.revisions), next, w.put},
		{"", updates, random, w.put},
		{"put of a random key", updates, random, w.put},
		{"txn compare + put of a random key", updates, random, w.swap},
	} {
		r, err := w.measure(phase.writes, phase.key, phase.command)
		if err != nil {
			return nil, err
		}
		r.Write = phase.name
		if r.Write != "" {
			results = append(results, r)
		}
	}
	return results, nil
}

// measure counts only the time in Apply.
func (w writer) measure(writes int, key func(int) int, command func(int) []byte) (result, error) {
	var wall, cpu time.Duration
	store := w.machine.Store()
	for first := 0; first < writes; first += perBatch {
		revision := store.Revision()
		var commands [][]byte
		for i := first; i < min(first+perBatch, writes); i++ {
			k := key(i)
			commands, revision = append(commands, command(k)), revision+1
			w.revisions[k] = revision
		}
		start, spent := time.Now(), threadCPU()
		w.apply(commands)
		wall, cpu = wall+time.Since(start), cpu+threadCPU()-spent
		if store.Revision() != revision {
			return result{}, fmt.Errorf("a write has failed: the revision is %d, not %d", store.Revision(), revision)
		}
	}
	perWrite := func(d time.Duration) float64 { return d.Seconds() * 1e6 / float64(writes) }
	return result{Wall: perWrite(wall), CPU: perWrite(cpu)}, nil
}

func (w writer) apply(commands [][]byte) {
	w.machine.Apply([]state.Entry{{Index: w.machine.AppliedIndex() + 1, Term: 1, Commands: commands}})
}

func (w writer) put(key int) []byte { return state.PutCommand(caller, w.request(key)) }

// swap returns the transaction with which Kubernetes updates an object.
func (w writer) swap(key int) []byte {
	put := w.request(key)
	return state.TxnCommand(caller, &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: put.Key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: w.revisions[key]}}},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: put.Key}}}},
	})
}

// request scatters the keys, so that the load is not sorted.
func (w writer) request(key int) *pb.PutRequest {
	value := make([]byte, valueBytes)
	_, _ = w.random.Read(value) // It never fails.
	return &pb.PutRequest{Key: fmt.Appendf(nil, "%016x%016x", uint64(key)*0x9e3779b97f4a7c15, key), Value: value}
}

func threadCPU() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t) // It fails only for an unknown clock.
	return time.Duration(t.Nano())
}
