// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// testTimeout bounds every wait. It is generous, because no test asserts a
// duration.
const testTimeout = testprocess.Timeout

// testMember runs a member in the process of the test. Such a test must not call
// t.Parallel: package testing would keep its members on the heap until all tests are done.
type testMember struct {
	t       *testing.T
	d       *Daemon
	stop    context.CancelFunc
	runErr  chan error      // what Run returned
	running context.Context // done when Run has returned
	closed  bool
	client  *clientv3.Client
}

// testOptions returns options for a member with all its files below dir.
func testOptions(t *testing.T, dir string) Options {
	t.Helper()
	c := settings.Default()
	c.Name, c.ListenClient, c.ReserveBytes = "test", "127.0.0.1:0", 0
	c.DataDir, c.Socket = filepath.Join(dir, "data"), filepath.Join(dir, "cleat.sock")
	c.BcryptCost = auth.MinCost // with the race detector, a hash of the default cost takes seconds
	log := new(logBuffer)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the member's log:\n%s", log)
		}
	})
	return Options{
		Config: c, Level: new(slog.LevelVar), Logger: slog.New(slog.NewTextHandler(log, nil)), stopTimeout: testTimeout,
		InitIfEmpty: true,
	}
}

// useSmallTables makes a member flush tables and write snapshots after a few
// MiB, because the race detector slows down every write.
func (o *Options) useSmallTables() {
	o.faults.kv = func(c *kv.Options) { c.MemtableBytes, c.ValueSeparationBytes = 2<<20, 1 }
	o.faults.raft = func(c *raft.Config) { c.SnapshotBytes = 2 << 20 }
}

// logBuffer holds the member's log. Goroutines may still write to it after the
// test.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer // under mu
}

func (s *logBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

func (s *logBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(p)
}

// startMember starts cleatd and runs it. If it has a token to join a cluster, it waits for that.
func startMember(t *testing.T, o Options) *testMember {
	t.Helper()
	m, joins := startMachine(t, o)
	if joins {
		m.awaitAdmission()
	}
	return m
}

// startMachine starts cleatd and runs it. It reports whether the machine is yet to join by its settings.
func startMachine(t *testing.T, o Options) (_ *testMember, joins bool) {
	t.Helper()
	d, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	w, waits := d.role.(*waitingRole)
	to, _ := credential.ReadJoin(&o.Config) // the start has refused what it cannot use
	return runMember(t, o, d), waits && w.standIn == nil && to.HasToken()
}

// awaitAdmission waits until the machine is a member or an agent.
func (m *testMember) awaitAdmission() {
	m.t.Helper()
	m.awaitStatus(func(*admin.StatusResponse) error { return nil })
}

// awaitWaiting waits until the machine's reason to wait has all parts.
func (m *testMember) awaitWaiting(parts ...string) {
	m.t.Helper()
	m.awaitAnyStatus(func(s *admin.StatusResponse) error {
		why := s.GetWaiting().GetWhat() + ": " + s.GetWaiting().GetAdvice()
		if slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(why, part) }) {
			return fmt.Errorf("it says %q, want %q", why, parts)
		}
		return nil
	})
}

// withoutCluster returns options with which an empty data directory founds no cluster.
func withoutCluster(o Options) Options {
	o.InitIfEmpty = false
	return o
}

// runMember runs a member that is open.
func runMember(t *testing.T, o Options, d *Daemon) *testMember {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	running, exited := context.WithCancel(context.Background())
	l := &testMember{t: t, d: d, stop: stop, runErr: make(chan error, 1), running: running}
	go func() {
		defer exited()
		l.runErr <- d.Run(ctx)
	}()
	t.Cleanup(l.cleanup)
	var err error
	l.client, err = clientv3.New(clientv3.Config{
		Endpoints: []string{"unix://" + o.Config.Socket}, DialTimeout: testTimeout, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.client.Close() }) // usually it is closed already
	return l
}

// shutdown stops the member and returns the errors of Run and Close.
func (m *testMember) shutdown() error {
	m.t.Helper()
	m.stop()
	return m.awaitExit()
}

// cleanup stops the member at the end of the test.
func (m *testMember) cleanup() {
	m.stop()
	select {
	case <-m.running.Done():
	case <-time.After(testTimeout):
		m.t.Error("the member still runs after its test")
		return
	}
	if !m.closed {
		_ = m.d.Close() // may fail, because the other members may have stopped
	}
}

// awaitExit waits for a member that stops by itself, and returns the errors of
// Run and Close.
func (m *testMember) awaitExit() error {
	m.t.Helper()
	err := m.awaitRun()
	_ = m.client.Close()
	m.closed = true
	return errors.Join(err, m.d.Close())
}

// awaitRun waits for Run and returns its error.
func (m *testMember) awaitRun() error {
	m.t.Helper()
	select {
	case err := <-m.runErr:
		return err
	case <-time.After(testTimeout):
		m.t.Fatal("the member still runs")
		return nil
	}
}

// shortDir returns a temporary directory with a name short enough for a socket. The
// tests below test/ run members on a real disk.
func shortDir(t *testing.T) string {
	t.Helper()
	return testprocess.MemoryDir(t)
}

func TestSupervise_FailedTaskStopsTheMember(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	broken := errors.New("broken")
	m.member().Supervise(t.Context(), "a part", func(context.Context) error { return broken })
	if err := m.awaitExit(); !errors.Is(err, broken) || !strings.Contains(err.Error(), "a part") {
		t.Errorf("the member ended with %v", err)
	}
}

// advertisedOptions returns options for a member that others can reach. It keeps its
// addresses when it is restarted, and no connection gets them meanwhile.
func advertisedOptions(t *testing.T, name string) Options {
	t.Helper()
	o := testOptions(t, shortDir(t))
	o.Config.Name, o.Config.Advertise, o.Config.ListenCA = name, "127.0.0.1", "127.0.0.1:0"
	o.Config.ListenPeer, o.Config.ListenClient = testprocess.FreeAddress(t), testprocess.FreeAddress(t)
	o.Config.ElectionTimeout = 750 * time.Millisecond
	return o
}

func (m *testMember) adminClient() admin.AdminClient {
	m.t.Helper()
	return admin.NewAdminClient(m.grpcConn())
}

// grpcConn returns a connection to the member's Unix socket.
func (m *testMember) grpcConn() *grpc.ClientConn {
	m.t.Helper()
	conn, err := grpc.NewClient("unix://"+m.d.process.Config().Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func (m *testMember) invite(r *admin.InviteRequest) *admin.InviteResponse {
	m.t.Helper()
	invited, err := m.adminClient().Invite(testContext(m.t), r)
	if err != nil {
		m.t.Fatal(err)
	}
	return invited
}

// join makes the member join another's cluster, and waits until it has restarted
// there. If it had founded an empty cluster, it deletes that, as an operator would.
func (m *testMember) join(by *admin.InviteResponse) uint64 {
	m.t.Helper()
	before := m.d.process.Dir.KeptNames()
	id := m.joinWith(&admin.JoinRequest{Token: by.Token, Address: by.Address})
	for _, name := range m.d.process.Dir.KeptNames() {
		if !slices.Contains(before, name) {
			must(m.t, m.d.process.DeleteKept(name))
		}
	}
	return id
}

// joinWith is join with any request.
func (m *testMember) joinWith(r *admin.JoinRequest) uint64 {
	m.t.Helper()
	calls, ctx := m.adminClient(), testContext(m.t)
	joined, err := calls.Join(ctx, r)
	if err != nil {
		m.t.Fatal(err)
	}
	m.awaitStatus(func(s *admin.StatusResponse) error {
		if s.MemberId != joined.MemberId || s.Raft.Leader == 0 {
			return fmt.Errorf("member %x follows %x", s.MemberId, s.GetRaft().GetLeader())
		}
		return nil
	})
	return joined.MemberId
}

// awaitStatus waits until the machine is a member or an agent, and its status has no error by fits.
func (m *testMember) awaitStatus(fits func(*admin.StatusResponse) error) {
	m.t.Helper()
	m.awaitAnyStatus(func(s *admin.StatusResponse) error {
		if s.Waiting != nil {
			return errors.New(s.Waiting.What)
		}
		return fits(s)
	})
}

// awaitAnyStatus is awaitStatus for a machine that may be waiting.
func (m *testMember) awaitAnyStatus(fits func(*admin.StatusResponse) error) {
	m.t.Helper()
	calls, ctx := m.adminClient(), testContext(m.t)
	for {
		s, err := calls.Status(ctx, &admin.StatusRequest{})
		if err == nil {
			err = fits(s)
		}
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			m.t.Fatal(err)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// awaitVoter waits until the member is a voter.
func (m *testMember) awaitVoter() {
	m.t.Helper()
	m.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Raft.Learner {
			return errors.New("it does not vote yet")
		}
		return nil
	})
}

// awaitLeaderOf waits for a leader, and returns it and another voter.
func awaitLeaderOf(members []*testMember) (now, other *testMember) {
	members[0].awaitStatus(func(s *admin.StatusResponse) error {
		for n, l := range members {
			if l.d.process.Dir.MemberID() == s.Raft.Leader {
				now, other = l, members[(n+1)%len(members)]
				return nil
			}
		}
		return errors.New("nobody leads")
	})
	return now, other
}

// takeLeadership makes a voter the leader. On a busy machine a transfer can time out.
func (m *testMember) takeLeadership() {
	m.t.Helper()
	testprocess.Eventually(m.t, m.d.process.Config().Name+" leads", func() error {
		return m.member().services.members.MoveLeader(testContext(m.t), m.d.process.Dir.MemberID())
	})
}

// startThree starts a cluster of three voters.
func startThree(t *testing.T) []*testMember {
	t.Helper()
	return startThreeWith(t, func(*Options) {})
}

// startThreeWith is startThree with changed options.
func startThreeWith(t *testing.T, change func(*Options)) []*testMember {
	t.Helper()
	var members []*testMember
	for _, name := range []string{"one", "two", "three"} {
		o := advertisedOptions(t, name)
		o.InitIfEmpty = len(members) == 0
		change(&o)
		members = append(members, startMember(t, o))
	}
	invitation := members[0].invite(&admin.InviteRequest{Uses: 2})
	for _, m := range members[1:] {
		m.join(invitation)
		m.awaitVoter()
	}
	return members
}

func TestCluster_ReplicatesToThreeMembers(t *testing.T) {
	members := startThree(t)
	for i, m := range members {
		key := fmt.Sprint("from ", i)
		m.mustPut(key, "x")
		for j, other := range members {
			got, err := other.client.Get(testContext(t), key)
			if err != nil || len(got.Kvs) != 1 {
				t.Fatalf("get at member %d of what was put at %d: %v, %v", j, i, got, err)
			}
		}
	}
	if got, err := members[2].client.Get(testContext(t), "from 0", clientv3.WithSerializable()); err != nil || len(got.Kvs) != 1 {
		t.Errorf("serializable: %v, %v", got, err)
	}
}

func TestCluster_SurvivesRestarts(t *testing.T) {
	members := startThree(t)
	members[0].mustPut("k", "1")
	options := make([]Options, len(members))
	for i, m := range members {
		options[i] = Options{Config: *m.d.process.Config(), Level: m.d.level, Logger: m.d.process.Log}
		options[i].Config.ListenPeer = m.d.process.Listeners.Named(listen.Peer)[0].Addr().String() // where the others look
	}
	members[0].shutdown()
	if err := members[1].putValue("k", "2"); err != nil {
		t.Fatalf("put with one member down: %v", err)
	}
	members[0] = startMember(t, options[0])
	if got, err := members[0].client.Get(testContext(t), "k"); err != nil || string(got.Kvs[0].Value) != "2" {
		t.Fatalf("%v, %v", got, err)
	}
	for _, m := range members {
		m.shutdown()
	}
	for i := range members {
		members[i] = startMember(t, options[i]) // none waits for the others
	}
	members[2].mustPut("k", "3")
}

// forward returns a proxy to an address.
func forward(t *testing.T, to string) net.Listener {
	return forwardWith(t, to, func(int, net.Conn, net.Conn) bool { return false })
}

// forwardWith is forward with a function that may handle connections itself,
// which are numbered from 0. It returns true if it does, and then closes both
// connections.
func forwardWith(t *testing.T, to string, other func(number int, from, back net.Conn) bool) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() }) // closed already when all went well
	go func() {
		for number := 0; ; number++ {
			from, err := l.Accept()
			if err != nil {
				return
			}
			back, err := net.Dial("tcp", to)
			if err != nil {
				_ = from.Close()
				continue
			}
			if other(number, from, back) {
				continue
			}
			go func() { _, _ = io.Copy(back, from); _ = back.Close() }() // they end with either side
			go func() { _, _ = io.Copy(from, back); _ = from.Close() }()
		}
	}()
	return l
}

func mkdir(t *testing.T, path string) {
	t.Helper()
	if err := os.MkdirAll(path, 0o700); err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// member returns the member that runs now, or ran last.
func (m *testMember) member() *member { return m.d.role.(*member) }

// must ends the test at the first error.
func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}
