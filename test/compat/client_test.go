// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcdclient "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// client returns etcd's Go client for the server.
func (s *server) client() *etcdclient.Client {
	s.Helper()
	c, err := etcdclient.New(etcdclient.Config{
		Endpoints: []string{s.target()}, TLS: s.tls, Username: s.clientUser, Password: s.clientUser, DialTimeout: timeout, Logger: zap.NewNop(),
	})
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { _ = c.Close() })
	return c
}

// recordResult records what etcd's client returned.
func (s *server) recordResult(step string, response proto.Message, err error) {
	var known rpctypes.EtcdError
	switch {
	case err != nil:
		s.record(step, fmt.Sprintf("known %t: %v", errors.As(err, &known), err))
	case response != nil:
		s.record(step, outcome(nil, response, nil))
	default:
		s.record(step, "done")
	}
}

func TestClient(t *testing.T) { compareWithEtcd(t, grpcVariants, clientRequests) }

func clientRequests(s *server) {
	c := s.client()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	for i, op := range []etcdclient.Op{
		etcdclient.OpPut("a", "1"), etcdclient.OpPut("a", "2", etcdclient.WithPrevKV()), etcdclient.OpPut("b", "1"),
		etcdclient.OpPut("a", "", etcdclient.WithIgnoreValue()), etcdclient.OpPut("none", "", etcdclient.WithIgnoreValue()),
		etcdclient.OpPut("a", "", etcdclient.WithLease(99)), etcdclient.OpPut("", "x"),
		etcdclient.OpGet("a"), etcdclient.OpGet("", etcdclient.WithPrefix()), etcdclient.OpGet("b", etcdclient.WithFromKey(), etcdclient.WithLimit(1)),
		etcdclient.OpGet("a", etcdclient.WithRev(s.baseRevision+99)), etcdclient.OpGet("", etcdclient.WithLastRev()...), etcdclient.OpGet("", etcdclient.WithFirstCreate()...),
		etcdclient.OpTxn([]etcdclient.Cmp{etcdclient.Compare(etcdclient.Value("a"), "=", "2"), etcdclient.Compare(etcdclient.Version("a").WithPrefix(), ">", 0)},
			[]etcdclient.Op{etcdclient.OpDelete("a", etcdclient.WithPrevKV()), etcdclient.OpTxn(nil, []etcdclient.Op{etcdclient.OpGet("b")}, nil)}, nil),
		etcdclient.OpTxn(nil, []etcdclient.Op{etcdclient.OpPut("a", "1"), etcdclient.OpPut("a", "2")}, nil),
		etcdclient.OpDelete("", etcdclient.WithPrefix(), etcdclient.WithPrevKV()), etcdclient.OpDelete("none"),
	} {
		r, err := c.Do(ctx, op)
		s.recordResult(fmt.Sprint("op ", i), responseOf(r), err)
	}
	merged, err := readStream(c.GetStream(ctx, "a", etcdclient.WithRev(s.baseRevision+3), etcdclient.WithFromKey()))
	s.recordResult("get as a stream", merged, err)
	for _, revision := range []int64{4, 4, 99} {
		r, err := c.Compact(ctx, s.baseRevision+revision, etcdclient.WithCompactPhysical())
		s.recordResult("compact", (*pb.CompactionResponse)(r), err)
	}
	_, err = readStream(c.GetStream(ctx, "a", etcdclient.WithRev(s.baseRevision+3)))
	s.recordResult("get a compacted revision as a stream", nil, err)
}

func responseOf(r etcdclient.OpResponse) proto.Message {
	switch {
	case r.Put() != nil:
		return (*pb.PutResponse)(r.Put())
	case r.Get() != nil:
		return (*pb.RangeResponse)(r.Get())
	case r.Del() != nil:
		return (*pb.DeleteRangeResponse)(r.Del())
	}
	return (*pb.TxnResponse)(r.Txn())
}

func readStream(chunks etcdclient.GetStreamChan, err error) (proto.Message, error) {
	if err != nil {
		return nil, err
	}
	r, err := etcdclient.GetStreamToGetResponse(chunks)
	return (*pb.RangeResponse)(r), err
}

func TestClientWatches(t *testing.T) { compareWithEtcd(t, sampled(grpcVariants), clientWatches) }

func clientWatches(s *server) {
	c := s.client()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	s.send(put("a", "1"), put("a", "2"), put("b", "1"), &pb.CompactionRequest{Revision: 3, Physical: true})
	live := c.Watch(ctx, "a", etcdclient.WithPrefix(), etcdclient.WithCreatedNotify(), etcdclient.WithPrevKV())
	past := c.Watch(ctx, "a", etcdclient.WithRev(s.baseRevision+3), etcdclient.WithFromKey(), etcdclient.WithFragment())
	s.recordWatch("created", <-live)
	s.recordWatch("history", <-past)
	for _, r := range []proto.Message{put("a", "3"), del("a", "c")} {
		s.send(r)
		s.recordWatch("live", <-live)
		s.recordWatch("past", <-past)
	}
	if err := c.RequestProgress(ctx); err != nil {
		s.Fatal(err)
	}
	s.recordWatch("progress", <-live)
	s.recordWatch("progress", <-past)
	lost := c.Watch(ctx, "a", etcdclient.WithRev(s.baseRevision+1))
	s.recordWatch("compacted", <-lost)
	_, open := <-lost
	s.record("compacted watch is closed", fmt.Sprint(!open))
	s.recordWatch("refused", <-c.Watch(ctx, "b", etcdclient.WithRange("a")))
}

// recordWatch records a response from a watch of etcd's client.
func (s *server) recordWatch(step string, r etcdclient.WatchResponse) {
	text := fmt.Sprintf("revision %d canceled %t created %t progress %t compacted %d: %v",
		r.Header.GetRevision(), r.Canceled, r.Created, r.IsProgressNotify(), r.CompactRevision, r.Err())
	for _, e := range r.Events {
		text += fmt.Sprintf("; %v create %t modify %t %v before %v", e.Type, e.IsCreate(), e.IsModify(), e.Kv, e.PrevKv)
	}
	s.record(step, text)
}

// Locks and elections of the client library use leases with fixed IDs, so that their
// keys are comparable.
func TestClientConcurrency(t *testing.T) {
	compareWithEtcd(t, sampled(grpcVariants), clientConcurrency)
}

func clientConcurrency(s *server) {
	c := s.client()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	var sessions []*concurrency.Session
	for id := etcdclient.LeaseID(7); id <= 8; id++ {
		s.send(&pb.LeaseGrantRequest{ID: int64(id), TTL: 1000})
		session, err := concurrency.NewSession(c, concurrency.WithLease(id))
		if err != nil {
			s.Fatal(err)
		}
		sessions = append(sessions, session)
	}
	first, second := concurrency.NewMutex(sessions[0], "lock"), concurrency.NewMutex(sessions[1], "lock")
	s.recordResult("lock", nil, first.Lock(ctx))
	s.recordResult("try", nil, second.TryLock(ctx))
	s.recordResult("unlock", nil, first.Unlock(ctx))
	s.recordResult("try again", nil, second.TryLock(ctx))
	election := concurrency.NewElection(sessions[0], "leader")
	_, err := election.Leader(ctx)
	s.recordResult("no leader", nil, err)
	s.recordResult("campaign", nil, election.Campaign(ctx, "one"))
	s.recordResult("proclaim", nil, election.Proclaim(ctx, "two"))
	leader, err := concurrency.NewElection(sessions[1], "leader").Leader(ctx)
	s.recordResult("leader", (*pb.RangeResponse)(leader), err)
	s.recordResult("resign", nil, election.Resign(ctx))
	r, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		stm.Put("sum", stm.Get("sum")+"x")
		return nil
	})
	s.recordResult("stm", (*pb.TxnResponse)(r), err)
	s.send(allKeys(), &pb.LeaseTimeToLiveRequest{ID: 8, Keys: true})
}

// nodeModules is where make setup installs the packages of test/node.
const nodeModules = ".build/node/node_modules"

// compareScript runs a script with another language's client against both servers and
// compares the lines that it prints.
func compareScript(t *testing.T, env []string, command ...string) {
	t.Helper()
	scenario := func(s *server) {
		ctx, cancel := context.WithTimeout(s.Context(), 2*timeout)
		defer cancel()
		run := exec.CommandContext(ctx, command[0], append(command[1:], s.address, s.certificates)...)
		run.Env = append(os.Environ(), env...)
		var stdout, stderr bytes.Buffer
		run.Stdout, run.Stderr = &stdout, &stderr
		if err := run.Run(); err != nil {
			s.Fatalf("%s: %s: %v\n%s%s", s.name, strings.Join(run.Args, " "), err, &stdout, &stderr)
		}
		for line := range strings.SplitSeq(strings.TrimSpace(stdout.String()), "\n") {
			step, outcome, _ := strings.Cut(line, ": ")
			s.record(step, outcome)
		}
	}
	compareWithCertificates(t, scenario)
}

func TestNodeClient(t *testing.T) {
	modules, err := filepath.Abs(repositoryFile(nodeModules))
	if err == nil {
		_, err = os.Stat(filepath.Join(modules, "etcd3"))
	}
	if _, missing := exec.LookPath("node"); err != nil || missing != nil {
		t.Skip("the npm package etcd3 is missing: run make setup, which needs apt-get install nodejs npm") // make setup installs it for root
	}
	compareScript(t, []string{"NODE_PATH=" + modules}, "node", "testdata/client.js")
}

func TestPythonClient(t *testing.T) {
	const python = "/usr/bin/python3" // not one from a version manager
	if err := exec.Command(python, "-c", "import etcd3").Run(); err != nil {
		t.Skip("the Python module etcd3 is missing: apt-get install python3-etcd3") // make setup installs it for root
	}
	compareScript(t, nil, python, "testdata/client.py")
}
