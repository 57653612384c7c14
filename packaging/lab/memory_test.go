// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/internal/memberlist"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// TestMemory_MembersSurviveAllLoadsAtOnce runs three members with default settings, each in a
// cgroup with a memory limit. Clients overload the leader and a follower while the third member
// joins and catches up. Requests may wait or be refused, but no member may be killed.
func TestMemory_MembersSurviveAllLoadsAtOnce(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip(skipReason)
	}
	seed, filled := seedData(t)
	for _, limit := range []int{256 << 20, 1 << 30} {
		t.Run(fmt.Sprint(limit>>20, "M"), func(t *testing.T) {
			wantLimitEnforced(t, limit)
			leader, follower, newcomer := startLimited(t, "m1", limit, seed), startLimited(t, "m2", limit, ""), startLimited(t, "m3", limit, "")
			o := newOverload(t, limit, leader, follower, newcomer)
			invitation := leader.invite()
			if _, err := follower.ctl(o.ctx, invitation...); err != nil {
				t.Fatal(err)
			}

			o.run(invitation)

			for _, m := range o.members {
				m.awaitRecovery(leader)
			}
			follower.wantDeleteWatchable(filled+1, limit < 1<<30)
			for _, m := range o.members {
				m.wantNotKilled()
			}
		})
	}
}

// seedData returns a data directory with the keys that the loads list and delete, and its
// revision. The member that stores them has plenty of memory, which makes that faster.
func seedData(t *testing.T) (dir string, revision int) {
	t.Helper()
	m := startLimited(t, "m1", 8<<30, "")
	m.initCluster()
	kv := pb.NewKVClient(m.admin)
	var writers errgroup.Group
	writers.SetLimit(16)
	for _, set := range []struct {
		prefix           string
		keys, valueBytes int
	}{{"doomed/", doomedKeys, 8}, {"list/", listKeys, listValueBytes}} {
		perTxn := min(128, 1<<20/set.valueBytes)
		for first := 0; first < set.keys; first += perTxn {
			txn := new(pb.TxnRequest)
			for n := first; n < min(first+perTxn, set.keys); n++ {
				r := &pb.PutRequest{Key: fmt.Appendf(nil, "%s%07d", set.prefix, n), Value: randomBytes(set.valueBytes)}
				txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}})
			}
			writers.Go(func() error { _, err := kv.Txn(t.Context(), txn); return err })
		}
	}
	if err := writers.Wait(); err != nil {
		t.Fatal(err)
	}
	revision, err := m.metric("etcd_debugging_mvcc_current_revision")
	if err != nil {
		t.Fatal(err)
	}
	m.process.Stop()
	return m.dataDir(), revision
}

// wantLimitEnforced fails unless the kernel kills a program that needs more than the limit.
func wantLimitEnforced(t *testing.T, limit int) {
	t.Helper()
	g := newMemoryCgroup(t, "probe", limit)
	output, err := g.command("dd", "if=/dev/zero", "of=/dev/null", "count=1", fmt.Sprint("bs=", limit)).CombinedOutput()
	if err == nil || g.kills() == 0 {
		t.Fatalf("a program with a buffer of %d MiB was not killed in %s: %v: %s", limit>>20, g.dir, err, output)
	}
}

// limitedDirs is the pattern of the members' directories. They must be on a disk, because
// files in a tmpfs count as memory of the cgroup.
const limitedDirs = "/var/tmp/" + namePrefix + "-*"

// limitedMember is a cleatd in a memory cgroup of its own.
type limitedMember struct {
	t        *testing.T
	name     string
	programs string // the directory of cleatd and cleatctl
	dir      string
	cgroup   *memoryCgroup
	process  *testprocess.Process
	admin    *grpc.ClientConn // at the socket
}

// startLimited starts the packaged cleatd on a copy of a data directory. If seed is empty, it
// waits for a cluster.
func startLimited(t *testing.T, name string, limit int, seed string) *limitedMember {
	t.Helper()
	m := &limitedMember{
		t: t, name: name, programs: filepath.Join(newestPackages, "stage", runtime.GOARCH, "usr/bin"),
		dir: newLimitedDir(t), cgroup: newMemoryCgroup(t, fmt.Sprint(limit>>20, "-", name), limit),
	}
	if seed != "" {
		if output, err := exec.Command("cp", "-a", seed, m.dataDir()).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
	}
	m.start()
	return m
}

// newLimitedDir creates a member's directory, which the end of the test removes.
func newLimitedDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp(filepath.Split(limitedDirs))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // otherwise cleanUp does
	return dir
}

// start runs cleatd with default settings until the test ends.
func (m *limitedMember) start() {
	t := m.t
	t.Helper()
	m.process = testprocess.Start(t, m.cgroup.command(filepath.Join(m.programs, "cleatd"),
		"--name="+m.name, "--data-dir="+m.dataDir(), "--socket="+m.socket(), "--advertise=127.0.0.1",
		"--listen-client=127.0.0.1:0", "--listen-peer=127.0.0.1:0", "--listen-ca=127.0.0.1:0"))
	t.Cleanup(func() { m.process.Signal(t, syscall.SIGKILL) }) // a clean stop would flush data that nobody needs
	m.process.Await(t, "msg=(ready|waiting)", 1)
	if !slices.Contains(processesIn(m.cgroup.dir), m.process.PID()) {
		t.Fatalf("%s does not run in %s", m.name, m.cgroup.dir)
	}
	m.admin = dialGRPC(t, "unix://"+m.socket(), grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// initCluster creates a cluster of one member.
func (m *limitedMember) initCluster() {
	m.t.Helper()
	if _, err := m.ctl(withTimeout(m.t), "init"); err != nil {
		m.t.Fatal(err)
	}
}

func (m *limitedMember) dataDir() string { return filepath.Join(m.dir, "data") }
func (m *limitedMember) socket() string  { return filepath.Join(m.dir, "cleat.sock") }

// ctl runs cleatctl at the member's socket and returns its stdout.
func (m *limitedMember) ctl(ctx context.Context, args ...string) (string, error) {
	c := exec.CommandContext(ctx, filepath.Join(m.programs, "cleatctl"), append([]string{"--socket", m.socket()}, args...)...)
	var stderr strings.Builder
	c.Stderr = &stderr
	output, err := c.Output()
	if err != nil {
		return "", fmt.Errorf("%s: cleatctl %s: %w: %s", m.name, args[0], err, &stderr)
	}
	return string(output), nil
}

// invite returns the arguments of cleatctl with which others join the member's cluster.
func (m *limitedMember) invite() []string {
	m.t.Helper()
	invitation, err := m.ctl(withTimeout(m.t), "invite", "--uses", "100") // a join may be repeated
	if err != nil {
		m.t.Fatal(err)
	}
	return strings.Fields(invitation)[1:]
}

// clientAddress returns the address of the member's TLS listener.
func (m *limitedMember) clientAddress() (address string) {
	m.t.Helper()
	eventually(m.t, m.name+" has published its address", func() error {
		ctx := metadata.AppendToOutgoingContext(m.t.Context(), memberlist.AdvertisedKey, "true")
		list, err := pb.NewClusterClient(m.admin).MemberList(ctx, &pb.MemberListRequest{})
		for _, listed := range list.GetMembers() {
			if listed.Name == m.name && len(listed.ClientURLs) > 0 {
				address = strings.TrimPrefix(listed.ClientURLs[0], "https://")
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("the members are %v", list))
	})
	return address
}

// issueCertificate returns the TLS configuration of a user.
func (m *limitedMember) issueCertificate(user string) *tls.Config {
	m.t.Helper()
	dir := filepath.Join(m.t.TempDir(), user)
	if _, err := m.ctl(withTimeout(m.t), "cert", "issue", user, "--out", dir); err != nil {
		m.t.Fatal(err)
	}
	certificate, err := tls.LoadX509KeyPair(filepath.Join(dir, user+".crt"), filepath.Join(dir, user+".key"))
	if err != nil {
		m.t.Fatal(err)
	}
	bundle, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		m.t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(bundle)
	return &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: roots}
}

// metric returns the value of a metric without labels.
func (m *limitedMember) metric(name string) (int, error) {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", m.socket())
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: timeout}
	response, err := client.Get("http://localhost/metrics")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	return numberOnLine(string(text), name)
}

// wantMetric returns an error unless a metric is between two values.
func (m *limitedMember) wantMetric(name string, least, most int) error {
	n, err := m.metric(name)
	if err == nil && (n < least || n > most) {
		return fmt.Errorf("%s of %s is %d, want %d to %d", name, m.name, n, least, most)
	}
	return err
}

// anonymousMemory returns the memory that the kernel cannot reclaim from the member, in bytes.
// It fails once the member has exited.
func (m *limitedMember) anonymousMemory() (int, error) { return anonymousMemoryOf(m.process) }

func anonymousMemoryOf(process *testprocess.Process) (int, error) {
	kib, err := numberInFile(fmt.Sprintf("/proc/%d/status", process.PID()), "RssAnon:")
	return kib << 10, err
}

func (m *limitedMember) wantNotKilled() {
	m.t.Helper()
	if _, err := m.anonymousMemory(); err != nil || m.cgroup.kills() > 0 {
		m.t.Fatalf("%s has exited; the kernel has killed %d processes in its cgroup", m.name, m.cgroup.kills())
	}
}

// awaitRecovery waits until the member has released what the loads held, and serves a new user
// a large put, its event and a large list.
func (m *limitedMember) awaitRecovery(issuer *limitedMember) {
	m.t.Helper()
	conn := dialTLS(m.t, m.clientAddress(), issuer.issueCertificate("after-"+m.name))
	testprocess.Eventually(m.t, m.name+" recovers", func() error {
		m.wantNotKilled()
		ctx, cancel := context.WithTimeout(m.t.Context(), timeout/2)
		defer cancel()
		for _, gauge := range []string{"etcd_debugging_mvcc_watcher_total", "cleat_responses_in_flight_bytes", "cleat_large_reads_waiting"} {
			if err := m.wantMetric(gauge, 0, 0); err != nil {
				return err
			}
		}
		watch, err := openWatch(ctx, conn, &pb.WatchCreateRequest{Key: []byte("after")})
		if err != nil {
			return err
		}
		if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("after"), Value: randomBytes(largeValueBytes)}); err != nil {
			return err
		}
		if r, err := watch.Recv(); len(r.GetEvents()) == 0 {
			return fmt.Errorf("no event: %v, %v", r, err)
		}
		return list(ctx, conn, listPageKeys)
	})
}

// wantDeleteWatchable fails unless a watcher from a revision on gets all events of the large
// delete, or, if mayRefuse is set, is canceled with advice.
func (m *limitedMember) wantDeleteWatchable(from int, mayRefuse bool) {
	m.t.Helper()
	key, end := prefix("doomed/")
	watch, err := openWatch(withTimeout(m.t), m.admin, &pb.WatchCreateRequest{Key: key, RangeEnd: end, StartRevision: int64(from)})
	if err != nil {
		m.t.Fatal(err)
	}
	r, err := watch.Recv()
	if refused := strings.Contains(r.GetCancelReason(), "memory-bytes"); len(r.GetEvents()) != doomedKeys && !(refused && mayRefuse) {
		m.t.Errorf("a watcher of the delete got %d events, want %d; cancel reason %q, error %v", len(r.GetEvents()), doomedKeys, r.GetCancelReason(), err)
	}
}
