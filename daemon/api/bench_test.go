// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/raft"
)

// acceptAll is a node that commits every proposal at once, so that a benchmark
// measures only this package.
type acceptAll struct{ result []byte }

func (y acceptAll) Propose(context.Context, []byte) ([]byte, error) { return y.result, nil }
func (y acceptAll) AwaitReadIndex(context.Context) error            { return nil }
func (y acceptAll) Status() raft.Status                             { return raft.Status{Leader: 42, Term: 3} }

// BenchmarkPut measures a put over mTLS without consensus and store. cpu-µs/op
// counts this process, which includes the clients.
func BenchmarkPut(b *testing.B) {
	for _, run := range []struct {
		connections int
		accessLog   bool
	}{{1, false}, {100, false}, {100, true}} {
		connections := run.connections
		b.Run(fmt.Sprintf("connections=%d,access_log=%v", connections, run.accessLog), func(b *testing.B) {
			ours := newAuthority(b)
			s := startServer(b, func(c *Config) { c.Node = acceptAll{[]byte{0, 2}} })
			if run.accessLog {
				log, err := accesslog.Open(filepath.Join(b.TempDir(), "log"), nil, slog.New(slog.DiscardHandler))
				if err != nil {
					b.Fatal(err)
				}
				s.SetAccessLog(log)
				defer log.Close()
				defer s.SetAccessLog(nil)
			}
			address := startTLS(b, s, ours.serverConfig(b))
			config := ours.clientConfig(ours.issue(b, "alice", time.Now().Add(time.Hour)))
			clients := make([]pb.KVClient, connections)
			put := &pb.PutRequest{Key: make([]byte, 32), Value: make([]byte, 256)}
			for i := range clients {
				conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(config)))
				if err != nil {
					b.Fatal(err)
				}
				defer conn.Close()
				clients[i] = pb.NewKVClient(conn)
				if _, err := clients[i].Put(b.Context(), put); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportAllocs()
			before := cpu()
			b.ResetTimer()
			var workers sync.WaitGroup
			const callers = 200
			for i := range callers {
				workers.Go(func() {
					for range b.N / callers {
						if _, err := clients[i%connections].Put(b.Context(), put); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			workers.Wait()
			b.ReportMetric(float64((cpu()-before).Microseconds())/float64(b.N), "cpu-µs/op")
		})
	}
}

// cpu returns the processor time that this process has used.
func cpu() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
