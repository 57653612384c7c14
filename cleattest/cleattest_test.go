// SPDX-License-Identifier: Apache-2.0

package cleattest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/cleattest"
	"github.com/cleatd/cleat/internal/backoff"
)

func TestStart_IsolatesParallelTests(t *testing.T) {
	for i := range 4 {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			t.Parallel()
			client := cleattest.Start(t)
			_, err := client.Put(t.Context(), "k", t.Name())
			check(t, err)
			got := <-client.Watch(t.Context(), "k", clientv3.WithRev(1))
			if len(got.Events) != 1 || string(got.Events[0].Kv.Value) != t.Name() || got.Events[0].Kv.ModRevision != 2 {
				t.Errorf("got %v", got.Events)
			}
		})
	}
}

func TestStart_ChecksPermissionsOfOtherClients(t *testing.T) {
	t.Parallel()
	root, ctx := cleattest.Start(t), t.Context()
	ok := func(_ any, err error) { t.Helper(); check(t, err) }
	ok(root.UserAdd(ctx, "root", "secret"))
	ok(root.UserGrantRole(ctx, "root", "root"))
	ok(root.UserAdd(ctx, "alice", "secret"))
	ok(root.AuthEnable(ctx))
	ok(root.Put(ctx, "k", "v"))
	alice, err := clientv3.New(clientv3.Config{Endpoints: root.Endpoints(), Username: "alice", Password: "secret", Logger: zap.NewNop()})
	check(t, err)
	defer alice.Close()
	if _, err := alice.Get(ctx, "k"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("got %v", err)
	}
}

func TestCluster_NeedsTwoMembers(t *testing.T) {
	t.Parallel()
	c := cleattest.StartCluster(t)
	_, err := c.Client.Put(t.Context(), "k", "v")
	check(t, err)
	c.Stop(0)
	c.Stop(0)
	if got, err := c.Client.Get(t.Context(), "k"); err != nil || got.Count != 1 {
		t.Fatalf("with two members: %v, %v", got, err)
	}
	c.Stop(1)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := c.Client.Put(ctx, "k", "w"); err == nil {
		t.Error("one member accepted a put")
	}
}

func TestCleanup_AcceptsARemovedMember(t *testing.T) {
	t.Parallel()
	c := cleattest.StartCluster(t)
	endpoint := c.Client.Endpoints()[2]
	s, err := c.Client.Status(t.Context(), endpoint)
	check(t, err)
	c.Client.SetEndpoints(c.Client.Endpoints()[0])
	_, err = c.Client.MemberRemove(t.Context(), s.Header.MemberId)
	check(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for err == nil { // until the member has exited
		check(t, backoff.Sleep(ctx, time.Millisecond))
		_, err = os.Stat(strings.TrimPrefix(endpoint, "unix://"))
	}
}

func TestCleanup_LeavesNothingInLongTMPDIR(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("a %#?", 30))
	check(t, os.Mkdir(dir, 0o700))
	t.Setenv("TMPDIR", dir)
	goroutines, files := runtime.NumGoroutine(), len(list(t, "/proc/self/fd"))
	var other *clientv3.Client
	t.Run("with an open watch", func(t *testing.T) {
		var err error
		other, err = clientv3.New(clientv3.Config{Endpoints: cleattest.StartCluster(t).Client.Endpoints(), Logger: zap.NewNop()})
		check(t, err)
		<-other.Watch(context.Background(), "k", clientv3.WithCreatedNotify())
	})
	if t.Failed() {
		return
	}
	_ = other.Close() // it reports its own cancellation
	if _, err := os.Stat(filepath.Dir(strings.TrimPrefix(other.Endpoints()[0], "unix://"))); err == nil || len(list(t, dir)) > 0 {
		t.Errorf("sockets: %v; data: %v", err, list(t, dir))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for runtime.NumGoroutine() > goroutines || len(list(t, "/proc/self/fd")) > files {
		if backoff.Sleep(ctx, time.Millisecond) != nil {
			check(t, pprof.Lookup("goroutine").WriteTo(t.Output(), 1))
			t.Fatalf("%d goroutines and %d files, before %d and %d", runtime.NumGoroutine(), len(list(t, "/proc/self/fd")), goroutines, files)
		}
	}
}

func TestStart_IgnoresEnvironment(t *testing.T) {
	dir, address := t.TempDir(), fmt.Sprint("@cleattest-", os.Getpid(), "-", time.Now().UnixNano())
	for _, name := range []string{"join", "join-token", "cluster-token", "agent-token", "cluster.key"} {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte("!"), 0o600))
	}
	systemd, err := net.ListenPacket("unixgram", address)
	check(t, err)
	defer systemd.Close()
	for name, value := range map[string]string{
		"CREDENTIALS_DIRECTORY": dir, "STATE_DIRECTORY": dir, "NOTIFY_SOCKET": address, "WATCHDOG_USEC": "!",
		"LISTEN_PID": strconv.Itoa(os.Getpid()), "LISTEN_FDS": "0", "CLEATD_RAFT_LOG": "!", "ETCD_DATA_DIR": dir,
	} {
		t.Setenv(name, value)
	}
	environment, limit := os.Environ(), debug.SetMemoryLimit(-1)
	t.Run("cluster", func(t *testing.T) { cleattest.StartCluster(t) })
	if !slices.Equal(os.Environ(), environment) || debug.SetMemoryLimit(-1) != limit {
		t.Error("the environment or the memory limit has changed")
	}
	_, err = systemd.WriteTo([]byte("first"), systemd.LocalAddr())
	check(t, err)
	message := make([]byte, 100)
	if n, _, err := systemd.ReadFrom(message); string(message[:n]) != "first" {
		t.Errorf("systemd received %q, %v", message[:n], err)
	}
}

func TestStart_DoesNotHandleSIGHUP(t *testing.T) {
	t.Parallel()
	if os.Getenv("CLEATTEST_CHILD") != "" {
		client := cleattest.Start(t)
		check(t, os.RemoveAll(filepath.Dir(strings.TrimPrefix(client.Endpoints()[0], "unix://"))))
		runtime.LockOSThread() // so that the signal arrives before Tgkill returns
		check(t, syscall.Tgkill(os.Getpid(), syscall.Gettid(), syscall.SIGHUP))
		return
	}
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP) // under nohup, the child would inherit SIG_IGN
	defer signal.Stop(hangups)
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), "CLEATTEST_CHILD=1", "TMPDIR="+t.TempDir())
	if out, err := child.CombinedOutput(); fmt.Sprint(err) != "signal: hangup" {
		t.Errorf("got %v: %s", err, out)
	}
}

// glog defines the flag -v at init, so an application with its own -v, or with klog's, panics.
// Applications do not build with this repository's tags.
func TestImport_DoesNotLinkGlog(t *testing.T) {
	out, err := exec.Command("go", "list", "-tags=", "-deps", ".").Output()
	check(t, err)
	if slices.Contains(strings.Fields(string(out)), "github.com/golang/glog") {
		t.Error("cleattest imports github.com/golang/glog")
	}
}

// scope is a test whose cleanup runs on demand.
type scope struct {
	testing.TB
	failed   bool
	logged   string
	cleanups []func()
}

func (s *scope) Failed() bool                    { return s.failed }
func (s *scope) Logf(format string, args ...any) { s.logged += fmt.Sprintf(format, args...) }
func (s *scope) Cleanup(f func())                { s.cleanups = append(s.cleanups, f) }

func (s *scope) close() {
	for _, f := range slices.Backward(s.cleanups) {
		f()
	}
}

func TestCleanup_PrintsLogOnlyAfterFailure(t *testing.T) {
	t.Parallel()
	for _, failed := range []bool{false, true} {
		s := &scope{TB: t, failed: failed}
		cleattest.Start(s)
		s.close()
		if strings.Contains(s.logged, "msg=ready") != failed {
			t.Errorf("failed: %v; log: %s", failed, s.logged)
		}
	}
}

// BenchmarkStart reports the time up to the first put as start-ms; ns/op includes the cleanup.
func BenchmarkStart(b *testing.B) {
	run := func(name string, start func(testing.TB) *clientv3.Client) {
		b.Run(name, func(b *testing.B) {
			var starting time.Duration
			for b.Loop() {
				s, begin := &scope{TB: b}, time.Now()
				_, err := start(s).Put(b.Context(), "k", "v")
				starting += time.Since(begin)
				s.close()
				check(b, err)
			}
			b.ReportMetric(float64(starting.Milliseconds())/float64(b.N), "start-ms")
		})
	}
	run("one", cleattest.Start)
	run("three", func(t testing.TB) *clientv3.Client { return cleattest.StartCluster(t).Client })
}

func list(t testing.TB, dir string) []os.DirEntry {
	t.Helper()
	entries, err := os.ReadDir(dir)
	check(t, err)
	return entries
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
