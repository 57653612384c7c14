// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// BenchmarkRead measures the processor time that a read of ten configuration keys costs
// the member and the agent. Each is a process of its own: this program, with the role in
// roleVariable.
func BenchmarkRead(b *testing.B) {
	if role := os.Getenv(roleVariable); role != "" {
		playRole(b, role)
		return
	}
	member := startRole(b, "member")
	agent := startRole(b, member.socket)
	config := &pb.RangeRequest{Key: []byte("app/"), RangeEnd: []byte("app0")}
	for i := range 10 {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "app/%d", i), Value: make([]byte, 100)}
		if _, err := pb.NewKVClient(dialSocket(b, member.socket)).Put(b.Context(), put); err != nil {
			b.Fatal(err)
		}
	}
	for _, c := range []struct {
		name         string
		socket       string
		serializable bool
	}{
		{"direct", member.socket, true}, {"forwarded", agent.socket, false}, {"cached", agent.socket, true},
	} {
		b.Run(c.name, func(b *testing.B) {
			config.Serializable = c.serializable
			var programs []pb.KVClient
			for range 20 {
				programs = append(programs, pb.NewKVClient(dialSocket(b, c.socket)))
			}
			for range 2 * repeatedReads {
				if _, err := programs[0].Range(b.Context(), config); err != nil {
					b.Fatal(err)
				}
			}
			var reads atomic.Int64
			memberBefore, agentBefore := member.cpu(b), agent.cpu(b)
			b.SetParallelism(len(programs))
			b.ResetTimer()
			b.RunParallel(func(next *testing.PB) {
				for next.Next() {
					if _, err := programs[reads.Add(1)%int64(len(programs))].Range(b.Context(), config); err != nil {
						b.Error(err)
						return
					}
				}
			})
			b.ReportMetric(float64((member.cpu(b)-memberBefore).Nanoseconds())/1000/float64(b.N), "member-µs/op")
			b.ReportMetric(float64((agent.cpu(b)-agentBefore).Nanoseconds())/1000/float64(b.N), "agent-µs/op")
		})
	}
}

const roleVariable = "CLEAT_BENCHMARK_ROLE"

// roleProcess is a running member or agent.
type roleProcess struct {
	pid    int
	socket string
}

// socketLine begins the line in which a process tells its socket.
const socketLine = "socket "

func startRole(b *testing.B, role string) roleProcess {
	b.Helper()
	c := exec.Command(os.Args[0], "-test.run=^$", "-test.bench=^BenchmarkRead$", "-test.benchtime=1x")
	c.Env = append(os.Environ(), roleVariable+"="+role)
	c.Stderr = os.Stderr
	stop, err := c.StdinPipe()
	if err != nil {
		b.Fatal(err)
	}
	out, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		_ = stop.Close() // tells it to end
		_, _ = io.Copy(io.Discard, out)
		if err := c.Wait(); err != nil {
			b.Errorf("%s: %v", role, err)
		}
	})
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if _, socket, found := strings.Cut(lines.Text(), socketLine); found {
			return roleProcess{c.Process.Pid, socket}
		}
	}
	b.Fatalf("%s has not started", role)
	return roleProcess{}
}

// playRole is a member, or the agent for a member's socket, until standard input ends.
func playRole(b *testing.B, role string) {
	socket := filepath.Join(testprocess.TempDir(b), "agent")
	if role == "member" {
		socket = startMember(b).socket
	} else {
		l, err := net.Listen("unix", socket)
		if err != nil {
			b.Fatal(err)
		}
		p := New(dialSocket(b, role), Options{})
		go func() { _ = p.Serve(l) }() // it ends with the process
	}
	fmt.Println(socketLine + socket)
	_, _ = io.Copy(io.Discard, os.Stdin)
}

func dialSocket(b *testing.B, socket string) *grpc.ClientConn {
	b.Helper()
	conn, err := grpc.NewClient("unix:"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = conn.Close() })
	return conn
}

// cpu returns the processor time that a process has used. Its clock has a number that
// is made of the process ID, as for clock_getcpuclockid(3).
func (p roleProcess) cpu(b *testing.B) time.Duration {
	b.Helper()
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^p.pid<<3|2), &t); err != nil {
		b.Fatal(err)
	}
	return time.Duration(t.Nano())
}
