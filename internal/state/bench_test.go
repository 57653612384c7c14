// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// BenchmarkApply_Put applies puts of 256 bytes, of one or several users, in log
// entries of different sizes. It reports processor time, and the bytes that the
// store holds for each put.
//
//	go test ./internal/state -run '^$' -bench Apply_Put -count 10
func BenchmarkApply_Put(b *testing.B) {
	for _, c := range []struct{ users, perEntry int }{{1, 1}, {1, 64}, {20, 1}, {20, 64}} {
		b.Run(fmt.Sprintf("users=%d/entry=%d", c.users, c.perEntry), func(b *testing.B) {
			m := benchMachine(b)
			value := []byte(strings.Repeat("v", 256))
			index, spent := m.AppliedIndex(), processorTime(b)
			puts := 0
			for b.Loop() {
				const entries = 8 // in one batch, as under load
				batch := make([]Entry, entries)
				for i := range batch {
					index++
					batch[i] = Entry{Index: index, Term: term}
					for range c.perEntry {
						puts++
						batch[i].Commands = append(batch[i].Commands, PutCommand(
							Identity{Name: fmt.Sprint("system:node:worker-", puts*7%c.users), Revision: 1},
							&pb.PutRequest{Key: fmt.Appendf(nil, "/registry/pods/default/%06d", puts*7919%100_000), Value: value}))
					}
				}
				if m.Apply(batch) == nil {
					b.Fatal("the machine has failed")
				}
			}
			b.ReportMetric(float64((processorTime(b)-spent).Nanoseconds())/float64(puts), "cpu-ns/put")
			b.ReportMetric(0, "ns/op")
		})
	}
}

func benchMachine(b *testing.B) *Machine {
	b.Helper()
	fatal := func(err error) { b.Errorf("fatal: %v", err) }
	log := slog.New(slog.DiscardHandler)
	store, err := kv.Open(kv.Options{Dir: "state", FS: vfs.NewMem(), Logger: log, Fatal: fatal})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = store.Close() }) // the data is not needed any more
	leases, err := lease.Load(LeaseReader(store), nil)
	if err != nil {
		b.Fatal(err)
	}
	m := New(Config{Store: store, Leases: leases, Logger: log, Fatal: fatal})
	mustApply(b, m, 1, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format))
	return m
}

func processorTime(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkApply_CompareAndSwap applies what Kubernetes sends to renew leases. Its time is
// that of the one goroutine that applies commands.
func BenchmarkApply_CompareAndSwap(b *testing.B) {
	const keys, perEntry = 100_000, 256
	m, revisions, value := benchMachine(b), make([]int64, keys), make([]byte, 350)
	var applying time.Duration
	for n := 0; b.Loop(); {
		e := Entry{Index: m.AppliedIndex() + 1, Term: term}
		for i := range int64(perEntry) {
			n = (n + 7919) % keys
			key := fmt.Appendf(nil, "/registry/leases/kube-node-lease/node-%07d", n)
			e.Commands = append(e.Commands, TxnCommand(Identity{Name: "apiserver"}, &pb.TxnRequest{
				Compare: []*pb.Compare{{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: revisions[n]}}},
				Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value}}}},
				Failure: times(1, getOp(&pb.RangeRequest{Key: key})),
			}))
			revisions[n] = m.Store().Revision() + 1 + i
		}
		start := time.Now()
		if m.Apply([]Entry{e}) == nil || m.Store().Revision() != revisions[n] {
			b.Fatal("an update has failed")
		}
		applying += time.Since(start)
	}
	b.ReportMetric(float64(applying.Nanoseconds())/float64(b.N*perEntry), "ns/op")
}

// BenchmarkApply_DeleteRange deletes a million keys. It reports what that allocates, and the
// longest get meanwhile.
func BenchmarkApply_DeleteRange(b *testing.B) {
	b.ReportAllocs()
	var longest time.Duration
	for b.Loop() {
		b.StopTimer()
		m := benchMachine(b)
		for i := range 1000 {
			var puts [][]byte
			for j := range 1000 {
				puts = append(puts, PutCommand(Identity{}, &pb.PutRequest{Key: fmt.Appendf(nil, "k%015d%016d", i, j), Value: make([]byte, 256)}))
			}
			mustApply(b, m, m.AppliedIndex()+1, puts...)
		}
		var reader sync.WaitGroup
		before := m.Store().Revision()
		reader.Go(func() {
			for tick := time.Tick(time.Millisecond); m.Store().Revision() == before && !b.Failed(); <-tick {
				start := time.Now()
				_, _ = m.Range(Identity{}, &pb.RangeRequest{Key: []byte("other")}, nil) // an error is fatal
				longest = max(longest, time.Since(start))
			}
		})
		b.StartTimer()
		mustApply(b, m, m.AppliedIndex()+1, DeleteRangeCommand(Identity{}, &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}))
		reader.Wait()
	}
	b.ReportMetric(float64(longest.Milliseconds()), "ms/get")
}
