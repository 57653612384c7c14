// SPDX-License-Identifier: Apache-2.0

package api

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
)

// Releasing more would hide a backlog, and releasing less would use up the quota.
func TestMessageScanner_ReleasesWhatHasArrived(t *testing.T) {
	type message struct{ size, sent int }
	for seed := range uint64(200) {
		random, compresses := rand.New(rand.NewPCG(seed, 0)), seed%2 == 1
		var scanner messageScanner
		var backlog []message
		var counted, held, mostHeld int
		for step := 0; step < 300 || len(backlog) > 0; step++ {
			if step < 300 && (len(backlog) == 0 || random.IntN(2) == 0) {
				length := random.IntN(100)
				encoded, size := grpcMessage(length, length), length
				if compresses && random.IntN(2) == 0 {
					encoded[0], size = 1, random.IntN(1000)
				}
				for piece := range slices.Chunk(encoded, 1+random.IntN(20)) {
					scanner.scan(piece, nil)
				}
				backlog = append(backlog, message{size, len(encoded)})
				counted, held = counted+len(encoded), held+len(encoded)
			} else {
				counted, held = counted-int(scanner.take(backlog[0].size)), held-backlog[0].sent
				backlog = backlog[1:]
			}
			mostHeld = max(mostHeld, held)
			if exact := !compresses || held == 0; counted < held || counted > 2*mostHeld || exact && counted != held {
				t.Fatalf("seed %d, step %d: %d bytes are counted, and %d held", seed, step, counted, held)
			}
		}
	}
}

// gzip makes a small request longer than the size that its handler sees.
func TestCalls_CompressedRequestsLeaveNothingCounted(t *testing.T) {
	for _, offered := range [][]string{{"h2"}, {"h2", "http/1.1"}} {
		ours, s := newAuthority(t), startServer(t, nil)
		config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
		config.NextProtos = offered
		conn := clientOver(t, startTLS(t, s, ours.serverConfig(t)), config).ActiveConnection()
		renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context(), grpc.UseCompressor(gzip.Name))
		if err != nil {
			t.Fatal(err)
		}
		countedAfter := func(requests int) int64 {
			for range requests {
				_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
				if _, err := renewals.Recv(); err != nil {
					t.Fatal(err)
				}
			}
			_, unread := s.trackedCalls()
			return unread + s.admission.open.usedBytes() + s.admission.calls.usedBytes()
		}
		if first, later := countedAfter(1), countedAfter(500); later != first {
			t.Errorf("offered %q: %d bytes are counted after one renewal, and %d later", offered, first, later)
		}
	}
}

func scanInFrames(table *callTable, b []byte, maxMessageBytes int64) {
	for piece := range slices.Chunk(b, 16<<10) {
		table.scan(http2Frame(frameTypeData, 0, 1, piece), maxMessageBytes)
	}
}

// The client stays within the flow control window at every step.
func TestCallTable_FullBatchDoesNotHideTheNextOne(t *testing.T) {
	compressed := func(bytes int) []byte {
		b := grpcMessage(bytes-messagePrefixBytes, bytes-messagePrefixBytes)
		b[0] = 1
		return b
	}
	const small = 16 << 10
	const perWindow = requestWindow / small
	for _, c := range []struct {
		name       string
		max, first int
	}{
		{"default limit", 2 << 20, 2 << 20}, // a window arrives while gRPC decompresses the first request
		{"max-request-bytes of 64 KiB", 64<<10 + grpcOverheadBytes, small},
	} {
		table := newTestTable(1)
		call := table.calls[1]
		scanInFrames(table, compressed(c.first), int64(c.max))
		for range perWindow {
			scanInFrames(table, compressed(small), int64(c.max))
		}
		call.received(100)
		for range perWindow { // each request that is taken makes room for another
			call.received(100)
			scanInFrames(table, compressed(small), int64(c.max))
		}
		if table.unread < requestWindow {
			t.Errorf("%s: gRPC holds %d bytes, and %d are counted", c.name, requestWindow, table.unread)
		}
	}
}

// The handler takes only the six bytes of refusedMessage. gRPC holds the rest until
// it has written the trailers.
func TestCallTable_RefusedRequestStaysCounted(t *testing.T) {
	s := startServer(t, nil)
	a := s.admission
	a.calls.limit.Store(0)
	table := newTestTable(1)
	table.held = &holding{quota: &a.calls, from: &caller{usage: a.newUsage(&a.network, 1)}}
	call := table.calls[1]
	call.kind = unaryCall
	request := grpcMessage(1<<20, 1<<20)
	scanInFrames(table, request, 2<<20)
	call.received(len(refusedRequest))
	if held := int64(len(request) - len(refusedMessage)); table.unread < held {
		t.Errorf("gRPC holds %d bytes, and %d are counted", held, table.unread)
	}
}
