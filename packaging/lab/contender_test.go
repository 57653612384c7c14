// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// contender is etcd or cleat in one row of the comparison. Each trial starts a new process in
// the same cgroup, so the page cache of data that trials share still counts against the limit.
type contender struct {
	t           *testing.T
	pattern     pattern
	limit       int
	start       func(*testing.T, *contender) endpoint
	mustSurvive bool // only a clear refusal is acceptable
	cgroup      *memoryCgroup
	dir         string
	secrets     int // how many values are stored below list/
}

// endpoint is a running store, and what its clients need for mutual TLS.
type endpoint struct {
	process *testprocess.Process
	address string
	tls     *tls.Config
}

func newContender(t *testing.T, p pattern, limit int, start func(*testing.T, *contender) endpoint) *contender {
	return &contender{t: t, pattern: p, limit: limit, start: start, cgroup: newMemoryCgroup(t, "compared", limit), dir: newLimitedDir(t)}
}

// startCleat starts a member with default settings.
func startCleat(t *testing.T, c *contender) endpoint {
	m := &limitedMember{t: t, name: "m1", programs: filepath.Dir(testprocess.Program(t, "bin/cleatd")), dir: c.dir, cgroup: c.cgroup}
	m.start()
	m.initCluster()
	return endpoint{m.process, m.process.Await(t, `msg=ready .*client=(\S+)`, 1)[1], m.issueCertificate("app")}
}

// startEtcd starts etcd as an operator would tune it for little memory:
//   - GOMEMLIMIT is nine tenths of the limit, which is what cleat derives from its cgroup.
//   - The backend quota is the largest that etcd recommends, so it never limits a load.
//   - It keeps about 100 raft entries in memory. With the default of 5,000, the total size
//     of the recent writes would kill it before any pattern does.
//   - HTTP has its own listener. On a shared one, net/http serves gRPC, with more buffers.
func startEtcd(t *testing.T, c *contender) endpoint {
	const anyPort = "127.0.0.1:0"
	ca, dir := testca.Root(t, "etcd"), t.TempDir()
	pair := testca.Write(t, filepath.Join(dir, "server.pem"), ca.Server(t, "etcd").WithKey(t))
	command := c.cgroup.command(testprocess.Program(t, ".build/peers/etcd"),
		"--name=m1", "--data-dir="+filepath.Join(c.dir, "data"), "--initial-cluster=m1=http://"+anyPort,
		"--listen-peer-urls=http://"+anyPort, "--initial-advertise-peer-urls=http://"+anyPort,
		"--listen-client-urls=https://"+anyPort, "--advertise-client-urls=https://"+anyPort,
		"--listen-client-http-urls=https://127.0.0.2:0", "--enable-grpc-gateway=false",
		"--cert-file="+pair, "--key-file="+pair, "--client-cert-auth",
		"--trusted-ca-file="+testca.Write(t, filepath.Join(dir, "ca.pem"), testca.PEM(ca)),
		fmt.Sprint("--quota-backend-bytes=", 8<<30), "--snapshot-count=100", "--snapshot-catchup-entries=10")
	command.Env = append(os.Environ(), fmt.Sprint("GOMEMLIMIT=", c.limit/10*9))
	process := testprocess.Start(t, command)
	roots := x509.NewCertPool()
	roots.AddCert(ca.Certificate)
	return endpoint{
		process, process.Await(t, `"traffic":"grpc","address":"([^"]+)"`, 1)[1],
		&tls.Config{Certificates: []tls.Certificate{*ca.Client(t, "app").Pair()}, RootCAs: roots},
	}
}

// outcome is the result of a trial. It is zero if the whole load was served.
type outcome struct {
	summary string // for the table
	reason  string
	fatal   bool // it has failed the test
	served  int  // the part of the load before the first refusal, if the pattern can tell
}

// try runs one load in a subtest.
func (c *contender) try(load int) outcome {
	var o outcome
	finished := false
	c.t.Run(strconv.Itoa(load), func(t *testing.T) {
		if !c.pattern.sharesData {
			c.secrets = 0
			if err := os.RemoveAll(filepath.Join(c.dir, "data")); err != nil {
				t.Fatal(err)
			}
		}
		began := time.Now()
		o, finished = c.run(t, load), true
		t.Logf("after %v: %s", time.Since(began).Round(time.Second/10), cmp.Or(o.reason, "served"))
		if o.fatal {
			t.Fail()
		}
	})
	if !finished { // the store has not started, so the search cannot go on
		c.t.FailNow()
	}
	return o
}

var (
	errExited   = errors.New("the process has exited")
	errThrashes = errors.New("its anonymous memory stays above 95 % of the limit")
	errHangs    = errors.New("the load does not finish")
)

// run starts the store, applies the load, and checks that the store serves a new client afterwards.
func (c *contender) run(t *testing.T, load int) outcome {
	kills := c.cgroup.kills()
	tr := &trial{endpoint: c.start(t, c), t: t, secrets: &c.secrets}
	running, abort := context.WithCancelCause(t.Context())
	var monitors sync.WaitGroup
	monitors.Go(func() {
		tr.process.Wait()
		abort(errExited)
	})
	defer monitors.Wait()
	defer tr.process.Signal(t, syscall.SIGKILL)

	ctx, cancel := context.WithTimeoutCause(running, testprocess.Timeout*time.Duration(1+c.limit>>29), errHangs)
	defer cancel()
	if !c.mustSurvive {
		monitors.Go(func() { abort(c.awaitThrashing(running, tr.process)) })
	}
	err := c.pattern.run(ctx, tr, load)
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, errHangs):
		return c.failure("hangs", cause)
	case errors.Is(cause, errThrashes):
		return c.failure("thrashes", cause)
	}
	cancel()
	tr.disconnect()
	unhealthy := tr.awaitHealthy(running)
	switch {
	case c.cgroup.kills() > kills:
		return c.failure("is killed", errors.New("killed by the kernel"))
	case unhealthy != nil:
		return c.failure("fails", fmt.Errorf("after the load: %w", unhealthy))
	case err == nil:
		return outcome{}
	case status.Code(err) == codes.ResourceExhausted:
		return outcome{summary: "refuses", reason: err.Error(), served: tr.served}
	case status.Code(err) == codes.Unavailable && c.pattern.mayClose && !isServerTimeout(err):
		return outcome{summary: "closes connections", reason: err.Error(), served: tr.served}
	case isServerTimeout(err):
		return outcome{summary: "times out", reason: err.Error()}
	}
	return c.failure("fails", err)
}

// awaitThrashing returns errThrashes once the process has filled its cgroup for ten seconds, or
// the cause of ctx. When a heap grows slowly, the kernel evicts the program's code again and
// again, and may need many minutes to kill it. The comparison does not wait that long for etcd.
func (c *contender) awaitThrashing(ctx context.Context, process *testprocess.Process) error {
	hadRoom := time.Now()
	for tick := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-tick {
		if bytes, err := anonymousMemoryOf(process); err != nil || bytes < c.limit/100*95 {
			hadRoom = time.Now()
		}
		if time.Since(hadRoom) > 10*time.Second {
			return errThrashes
		}
	}
	return context.Cause(ctx)
}

// failure returns an outcome that is no clear refusal.
func (c *contender) failure(summary string, err error) outcome {
	return outcome{summary: summary, reason: err.Error(), fatal: c.mustSurvive}
}

// isServerTimeout reports whether the store itself has given up on a request.
func isServerTimeout(err error) bool {
	return isRefusal(err) && strings.Contains(err.Error(), "etcdserver: request timed out")
}

// trial is the clients' side of one load on one process.
type trial struct {
	endpoint
	t       *testing.T
	secrets *int // the contender's
	served  int  // see outcome

	mu    sync.Mutex // guards conns
	conns []*grpc.ClientConn
}

// dial returns a connection with gRPC's default flow control, as etcd's client has. Its first
// request opens it.
func (tr *trial) dial() *grpc.ClientConn {
	conn := dialGRPC(tr.t, tr.address, grpc.WithTransportCredentials(credentials.NewTLS(tr.tls)))
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.conns = append(tr.conns, conn)
	return conn
}

func (tr *trial) disconnect() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for _, conn := range tr.conns {
		_ = conn.Close() // fails only the second time
	}
	tr.conns = nil
}

// awaitHealthy waits until a new client can write and read. It returns early if ctx is canceled.
func (tr *trial) awaitHealthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, testprocess.Timeout)
	defer cancel()
	for tick := time.Tick(20 * time.Millisecond); ; <-tick {
		kv := pb.NewKVClient(tr.dial())
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("health")})
		if err == nil {
			_, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte("health")})
		}
		tr.disconnect()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}
