// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"
	"golang.org/x/term"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/activity"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/top"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// busyMember is one second older at each request for its status, and its counters
// grow by the same each second.
type busyMember struct {
	ctltest.Admin
	mu      sync.Mutex
	seconds int // under mu
}

func (b *busyMember) Status(_ context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.seconds++
	s := &admin.StatusResponse{
		Name: "one", MemberId: 1, ClusterId: 0xc1, Time: timestamppb.New(time.Unix(int64(b.seconds), 0)),
		Raft: &admin.Raft{Leader: 1, Applied: 7, Commit: 9}, Database: &admin.Database{Revision: int64(10 * b.seconds)},
	}
	s.Metrics = b.metrics()
	s.Members = []*admin.MemberStatus{{Id: 1, Name: "one", Status: proto.CloneOf(s)}, {Id: 2, Name: "two", Unreached: "refused"}}
	return s, nil
}

func (b *busyMember) metrics() (all [][]byte) {
	r := prometheus.NewRegistry()
	handled := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "grpc_server_handled_total"}, []string{"grpc_method"})
	received := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "grpc_server_msg_received_total"}, []string{"grpc_method"})
	took := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "etcd_server_request_duration_seconds", Buckets: []float64{0.001, 0.002, 0.004}}, []string{"type"})
	fsync := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "etcd_disk_wal_fsync_duration_seconds", Buckets: []float64{0.001, 0.002}})
	r.MustRegister(handled, received, took, fsync)
	for method, each := range map[string]int{"Range": 100, "Put": 20, "Txn": 5, "LeaseKeepAlive": 3, "Status": 2} {
		handled.WithLabelValues(method).Add(float64(each * b.seconds))
		received.WithLabelValues(method).Add(float64(each * b.seconds))
		for i := range each * b.seconds {
			quick := 0.0005
			if i%50 == 0 {
				quick = 0.003
			}
			took.WithLabelValues(method).Observe(quick)
			fsync.Observe(1)
		}
	}
	for name, value := range map[string]float64{"etcd_debugging_mvcc_watcher_total": 4, "cleat_leases": 1234, "process_resident_memory_bytes": 64 << 20} {
		g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name})
		g.Set(value)
		r.MustRegister(g)
	}
	for name, value := range map[string]float64{"process_cpu_seconds_total": 0.5, "etcd_debugging_mvcc_events_total": 30} {
		c := prometheus.NewCounter(prometheus.CounterOpts{Name: name})
		c.Add(value * float64(b.seconds))
		r.MustRegister(c)
	}
	families, err := r.Gather()
	if err != nil {
		panic(err)
	}
	for _, family := range families {
		raw, err := proto.Marshal(family)
		if err != nil {
			panic(err)
		}
		all = append(all, raw)
	}
	return all
}

func TestTop_ShowsTheRatesOfAnInterval(t *testing.T) {
	b := &busyMember{}
	socket := ctltest.Serve(t, b)
	code, stdout, stderr := ctltest.Run(t, "top", "--once", "--json", "--interval=100ms", "--socket", socket)
	var got top.Report
	if err := json.Unmarshal([]byte(stdout), &got); err != nil || code != cmdline.ExitOK || len(got.Members) != 2 {
		t.Fatalf("exit code %d, %v: %q, %q", code, err, stdout, stderr)
	}
	want := top.MemberStats{
		Name: "one", ID: "1", Role: "leader", Reads: 100, ReadP50: 0.001, ReadP99: 0.004, Writes: 25, WriteP50: 0.001, WriteP99: 0.001,
		Leasing: 3, Other: 2, Revision: 20, Changes: 10, Events: 30, Watchers: 4, Leases: 1234, Memory: 64 << 20, CPU: 0.5,
		FsyncP50: 0.002, FsyncP99: 0.002, Behind: 2,
	}
	if got.Members[0] != want || got.Cluster != "c1" {
		t.Errorf("got  %+v\nwant %+v", got.Members[0], want)
	}
	if away := got.Members[1]; away.Unreached != "refused" || away.Name != "two" {
		t.Errorf("%+v", away)
	}
	_, stdout, _ = ctltest.Run(t, "top", "--once", "--interval=100ms", "--socket", socket)
	for _, want := range []string{"one  leader      100  1ms  4ms        25  1ms  1ms        3        2\n", "\n  MEMBER  REVISION  /S  EVENTS/S  WATCHERS  LEASES  MEMORY  CPU  FSYNC50  FSYNC99  BEHIND\n", "two (2) is unreachable: refused\n"} {
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q in\n%s", want, stdout)
		}
	}
	for _, line := range got.Fit(80) { // in a terminal
		if len(line) > 80 {
			t.Errorf("%d columns: %s", len(line), line)
		}
	}
	for line, want := range map[string]string{"top now": "no argument", "top --interval=1ms": "too short", "top -w table": "does not support -w table"} {
		if code, _, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket", socket)...); code != cmdline.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
	o := &ctltest.Admin{Reports: &admin.StatusResponse{MemberId: 1}}
	if code, _, stderr := ctltest.Run(t, "top", "--once", "--socket", o.Open(t)); code != cmdline.ExitFailed || !strings.Contains(stderr, "older than cleatctl") {
		t.Errorf("an older member: exit code %d, %q", code, stderr)
	}
}

func TestTop_RestoresTheTerminal(t *testing.T) {
	b := &busyMember{}
	socket := ctltest.Serve(t, b)
	for name, leave := range map[string]func(terminal *os.File, run *os.Process) error{
		"q":       func(terminal *os.File, _ *os.Process) error { _, err := terminal.WriteString("xq"); return err },
		"Ctrl-C":  func(terminal *os.File, _ *os.Process) error { _, err := terminal.WriteString("\x03"); return err },
		"SIGTERM": func(_ *os.File, run *os.Process) error { return run.Signal(unix.SIGTERM) },
		"SIGHUP":  func(_ *os.File, run *os.Process) error { return run.Signal(unix.SIGHUP) },
	} {
		t.Run(name, func(t *testing.T) {
			terminal, program := ctltest.OpenTerminal(t)
			was, err := term.GetState(int(program.Fd()))
			if err != nil {
				t.Fatal(err)
			}
			self, err := os.Executable()
			if err != nil {
				t.Fatal(err)
			}
			run := exec.CommandContext(t.Context(), self, "top", "--interval=100ms", "--socket", socket)
			run.Env = append(os.Environ(), "CLEATCTL_TEST_MAIN=1")
			run.Stdin, run.Stdout = program, program
			if err := run.Start(); err != nil {
				t.Fatal(err)
			}
			ended := make(chan error, 1)
			go func() { ended <- run.Wait() }()
			var seen bytes.Buffer
			piece := make([]byte, 4096)
			for strings.Count(seen.String(), "MEMBER") < 4 { // two frames of two tables
				n, err := terminal.Read(piece)
				if err != nil {
					t.Fatalf("%v; it was seen\n%q", err, &seen)
				}
				seen.Write(piece[:n])
			}
			if err := leave(terminal, run.Process); err != nil {
				t.Fatal(err)
			}
			for !strings.Contains(seen.String(), "\x1b[?1049l") {
				n, err := terminal.Read(piece)
				if err != nil {
					t.Fatalf("%v; it was seen\n%q", err, &seen)
				}
				seen.Write(piece[:n])
			}
			if err := <-ended; err != nil {
				t.Errorf("it ended with %v", err)
			}
			now, err := term.GetState(int(program.Fd()))
			if err != nil || fmt.Sprint(now) != fmt.Sprint(was) {
				t.Errorf("the terminal is %v, was %v, %v", now, was, err)
			}
			if !strings.HasPrefix(seen.String(), "\x1b[?1049h") || !strings.Contains(seen.String(), "two (2) is unreachable: refused") {
				t.Errorf("it was seen\n%q", &seen)
			}
		})
	}
}

// crowdedMember has more clients than a screen has lines.
type crowdedMember struct {
	admin.UnimplementedActivityServer
}

func (crowdedMember) Report(context.Context, *admin.ReportRequest) (*admin.ReportResponse, error) {
	m := &admin.MemberActivity{
		Time: timestamppb.Now(), Slow: []*admin.SlowRequest{{Call: "Defragment"}},
		Writes: []*admin.PrefixActivity{{Prefix: []byte("\x1b[2J/")}}, Reads: []*admin.PrefixActivity{{Prefix: []byte("popular/")}},
	}
	for i := range 500 {
		m.Clients = append(m.Clients, &admin.ClientActivity{Client: &admin.Requester{User: fmt.Sprint("user", i)}})
	}
	return &admin.ReportResponse{Members: []*admin.MemberActivity{m}}, nil
}

func TestTop_HasAColumnOfIssuersOnlyIfThereAreAny(t *testing.T) {
	clients := []activity.ClientLoad{{User: "alice"}, {User: "app", Issuer: "CA"}}
	without, with := clientRows(clients[:1], time.Time{}), clientRows(clients, time.Time{})
	n := len(without[0])
	if len(with[0]) != n+1 || with[0][n] != "ISSUER" || with[1][n] != "" || with[2][n] != "CA" {
		t.Errorf("without an issuer %q, with one %q", without, with)
	}
}

func TestTop_KeysSwitchTheView(t *testing.T) {
	b := &busyMember{}
	socket := ctltest.Serve(t, b, func(r grpc.ServiceRegistrar) { admin.RegisterActivityServer(r, crowdedMember{}) })
	terminal, program := ctltest.OpenTerminal(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	run := exec.CommandContext(t.Context(), self, "top", "--interval=1h", "--socket", socket)
	run.Env, run.Stdin, run.Stdout = append(os.Environ(), "CLEATCTL_TEST_MAIN=1"), program, program
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	screen := bufio.NewReader(terminal)
	press := func(key, end string) (seen string) {
		_, err := terminal.WriteString(key)
		for err == nil && !strings.HasSuffix(seen, end) {
			var piece string
			piece, err = screen.ReadString(end[len(end)-1])
			seen += piece
		}
		if err != nil {
			t.Fatalf("%v after %q", err, seen)
		}
		return seen
	}
	press("", "\x1b[?1049h")
	for _, step := range [][2]string{{"c", "user0"}, {"w", `"\x1b[2J/"`}, {"r", "popular/"}, {"s", "Defragment"}, {"m", "FSYNC99"}} {
		if frame := press(step[0], "\x1b[J"); !strings.Contains(frame, step[1]) || !strings.Contains(frame, "press q") {
			t.Errorf("%s shows %q, want %q and the keys", step[0], frame, step[1])
		}
	}
	press("q", "\x1b[?1049l")
	if err := run.Wait(); err != nil {
		t.Error(err)
	}
}

func TestActivity_ExplainsMisuseAndOlderMembers(t *testing.T) {
	old := new(ctltest.Admin)
	socket := ctltest.Serve(t, old)
	const older = "older than cleatctl"
	for line, want := range map[string]string{
		"top --view clients": older, "locks": older, "watchers": older, "lease list --long": older,
		"top --view keys": "members, clients, writes", "locks a b": "at most one PREFIX", "watchers --limit 0": "between 1 and 10000",
	} {
		if code, _, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket", socket)...); code == cmdline.ExitOK || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}

func TestTop_ForgetsTheSampleOfAViewThatItLeaves(t *testing.T) {
	d := topDisplay{view: membersView, metrics: top.Sample{Outage: "old"}}
	for _, key := range []byte("mc") {
		d.switchView(key)
		if forgotten := reflect.ValueOf(d.metrics).IsZero(); forgotten != (key == 'c') {
			t.Errorf("after %c the sample is %+v", key, d.metrics)
		}
	}
}
