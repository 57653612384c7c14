// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"
)

// largeRangeStats tell what many clients that read large ranges cost a server with
// little memory, and how long puts take meanwhile.
type largeRangeStats struct {
	Contender string  `json:"contender"`
	Clients   int     `json:"listers"`
	Bytes     int     `json:"bytes_a_list"`
	P50Idle   float64 `json:"put_p50_ms_before"`
	P99Idle   float64 `json:"put_p99_ms_before"`
	P50       float64 `json:"put_p50_ms_meanwhile"`
	P99       float64 `json:"put_p99_ms_meanwhile"`
	Ratio     float64 `json:"put_p99_meanwhile_to_before"`
	Peak      float64 `json:"rss_bytes_at_most"`
	Survived  float64 `json:"survived"` // 1 or 0, median of the rounds
	Answered  float64 `json:"lists_answered"`
	Refused   float64 `json:"lists_refused"` // with ResourceExhausted
	Failed    float64 `json:"lists_failed"`  // with any other error
	OtherCPU  float64 `json:"cpu_share_of_others"`
}

func (c largeRangeStats) noise() float64 { return c.OtherCPU }

const (
	largeRangeWorkload = "lists"
	rangeClients       = 50
	largeRangeKeys     = 25_000
	largeRangeValue    = 4 << 10           // 100 MB in all
	memoryLimit        = "GOMEMLIMIT=1GiB" // for both servers
)

// These are longer than other windows: some puts take seconds.
const (
	idleTime   = 10 * time.Second
	loadedTime = 20 * time.Second
)

// largeRanges measures puts while many clients read large ranges.
func (b bench) largeRanges(ctx context.Context, report *report) error {
	if !b.workloadFilter.MatchString(largeRangeWorkload) {
		return nil
	}
	var err error
	report.LargeRanges, err = measureRounds(b, largeRangeWorkload, b.mtlsContenders(), func(c contender) (largeRangeStats, error) {
		return b.measureLargeRanges(ctx, withMemoryLimit(c))
	})
	return err
}

func withMemoryLimit(c contender) contender {
	command := c.command
	c.command = func(m *member) (*exec.Cmd, error) {
		cmd, err := command(m)
		if err == nil {
			cmd.Env = append(os.Environ(), memoryLimit)
		}
		return cmd, err
	}
	return c
}

// measureLargeRanges puts at a fixed rate, first alone, then beside the range clients.
func (b bench) measureLargeRanges(ctx context.Context, c contender) (out largeRangeStats, err error) {
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return out, err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, fixedRateClients)
	if err != nil {
		return out, err
	}
	defer s.close()
	if err := s.putLargeRange(ctx); err != nil {
		return out, fmt.Errorf("load: %w", err)
	}
	idle, cancel := context.WithTimeout(ctx, idleTime)
	defer cancel()
	before, err := s.putAtFixedRate(ctx, idle.Done())
	if err != nil {
		return out, err
	}
	readers, err := b.startRangeClients(s.member)
	if err != nil {
		return out, err
	}
	defer readers.kill()
	loaded, cancel := context.WithTimeout(ctx, loadedTime)
	defer cancel()
	during, otherCPU, err := s.putDuringRanges(loaded, readers.cmd.Process.Pid)
	out.Survived = s.member.survived()
	if err != nil && out.Survived == 1 {
		return out, err
	}
	out.Peak, out.OtherCPU = float64(s.member.peak()), otherCPU
	counts, err := readers.stop()
	out.Answered, out.Refused, out.Failed = counts.Answered, counts.Refused, counts.Failed
	before.elapsed, during.elapsed = time.Second, time.Second // only latencies are used
	idleStats, loadedStats := before.stats(), during.stats()
	out.Contender, out.Clients, out.Bytes = c.name, rangeClients, largeRangeKeys*largeRangeValue
	out.P50Idle, out.P99Idle = idleStats.P50, idleStats.P99
	out.P50, out.P99, out.Ratio = loadedStats.P50, loadedStats.P99, ratio(loadedStats.P99, idleStats.P99)
	return out, err
}

// putDuringRanges puts until ctx ends, and then waits for puts in flight. It also
// returns the share of CPU time that other processes used, range clients excepted.
func (s *session) putDuringRanges(ctx context.Context, rangeClients int) (m measurement, otherCPU float64, err error) {
	started, err := startMeter(s.member.pid(), rangeClients)
	if err != nil {
		return m, 0, err
	}
	m, err = s.putAtFixedRate(context.WithoutCancel(ctx), ctx.Done())
	if err != nil {
		return m, 0, err
	}
	used, err := started.stop()
	return m, used.otherCPU, err
}

// survived returns 1 while the process runs, then 0.
func (m *member) survived() float64 {
	select {
	case <-m.done:
		return 0
	default:
		return 1
	}
}

// peak returns the highest resident memory, or 0 if the process has exited.
func (m *member) peak() int64 {
	peak, _ := peakMemory(m.pid())
	return peak
}

func (s *session) putLargeRange(ctx context.Context) error {
	zeros := string(make([]byte, largeRangeValue))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(4)
	for from := 0; from < largeRangeKeys; from += putsPerTxn {
		group.Go(func() error {
			var puts []clientv3.Op
			for i := range putsPerTxn {
				puts = append(puts, clientv3.OpPut(largeRangeKey(from+i), zeros))
			}
			_, err := s.clientOf(from / putsPerTxn).Txn(ctx).Then(puts...).Commit()
			return err
		})
	}
	return group.Wait()
}

const largeRangePrefix = "list/"

func largeRangeKey(i int) string { return fmt.Sprintf("%s%027d", largeRangePrefix, i) }

// clientCredentials are the files for clients of m.
func (b bench) clientCredentials(m *member) credentials {
	dir := filepath.Join(b.root, "credentials")
	if m.name == cleatTLS {
		dir = filepath.Join(m.dir, "client")
	}
	return credentials{filepath.Join(dir, "ca.crt"), filepath.Join(dir, "bench.crt"), filepath.Join(dir, "bench.key")}
}

// rangeClientsVariable in the environment makes this program the range clients. They
// are a process of their own, so that their garbage does not slow down the puts that
// are measured, and run at the lowest priority. They read until standard input ends,
// then print a rangeCounts.
const rangeClientsVariable = "BENCH_LISTERS"

type rangeCounts struct{ Answered, Refused, Failed float64 }

// A rangeProcess is that process as seen by its parent.
type rangeProcess struct {
	cmd    *exec.Cmd
	stdin  io.Closer
	counts *json.Decoder
}

func (b bench) startRangeClients(m *member) (*rangeProcess, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	c := b.clientCredentials(m)
	cmd := exec.Command(self, m.address, c.ca, c.cert, c.key)
	cmd.Env = append(os.Environ(), rangeClientsVariable+"=1")
	cmd.Stderr = b.log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	p := &rangeProcess{cmd: cmd, stdin: stdin, counts: json.NewDecoder(stdout)}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return p, nil
}

func (p *rangeProcess) stop() (counts rangeCounts, err error) {
	if err := p.stdin.Close(); err != nil {
		return counts, err
	}
	if err := p.counts.Decode(&counts); err != nil {
		return counts, fmt.Errorf("read the counts of the range clients: %w", err)
	}
	return counts, nil
}

func (p *rangeProcess) kill() {
	_ = p.cmd.Process.Kill() // It may have exited already.
	_ = p.cmd.Wait()         // The exit status says nothing.
}

func runRangeClients(args []string) error {
	if len(args) != 4 {
		return errors.New("range clients want ADDRESS CA CERTIFICATE KEY")
	}
	if err := syscall.Setpriority(syscall.PRIO_PROCESS, 0, 19); err != nil {
		return err
	}
	config, err := credentials{args[1], args[2], args[3]}.load()
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // ends when the parent closes it or exits
		stop()
	}()
	var answered, refused, failed atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for range rangeClients {
		conn, err := grpc.NewClient(args[0], grpc.WithTransportCredentials(grpccredentials.NewTLS(config)),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30), grpc.ForceCodecV2(sizeCodec{encoding.GetCodecV2("proto")})))
		if err != nil {
			return err
		}
		defer conn.Close()
		group.Go(func() error {
			for ctx.Err() == nil {
				switch err := rangeOnce(ctx, conn); {
				case err == nil:
					answered.Add(1)
				case ctx.Err() != nil:
				case status.Code(err) == codes.ResourceExhausted:
					refused.Add(1)
				default:
					failed.Add(1)
				}
			}
			return nil
		})
	}
	_ = group.Wait() // No client returns an error.
	return json.NewEncoder(os.Stdout).Encode(rangeCounts{float64(answered.Load()), float64(refused.Load()), float64(failed.Load())})
}

func rangeOnce(ctx context.Context, conn *grpc.ClientConn) error {
	request := &pb.RangeRequest{Key: []byte(largeRangePrefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(largeRangePrefix))}
	var size int
	err := conn.Invoke(ctx, pb.KV_Range_FullMethodName, request, &size)
	if err == nil && size < largeRangeKeys*largeRangeValue {
		return errMissingKeys
	}
	return err
}
