// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/api/recipe"
)

// accessesOf returns what the access log records under the rules while do runs.
func (s *testServer) accessesOf(t *testing.T, rules string, do func()) string {
	t.Helper()
	parsed, err := accesslog.ParseRules(strings.Split(rules, ","))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "log")
	l, err := accesslog.Open(path, parsed, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	s.SetAccessLog(l)
	do()
	s.SetAccessLog(nil)
	closed := l.Close()
	text, err := os.ReadFile(path)
	if err := errors.Join(closed, err); err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestAccessLog_NamesEveryKeyThatIsReadOrDeleted(t *testing.T) {
	s := startServer(t, nil)
	c, ctx := s.client(t), t.Context()
	const key, line = "secret/pw", `{"key":"secret/pw"}`
	get, other := clientv3.OpGet(key), clientv3.OpPut("x", "")
	do := func(op clientv3.Op) func() error { return func() error { _, err := c.Do(ctx, op); return err } }
	txn := func(ops ...clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, ops, nil) }
	var lease clientv3.LeaseID
	for name, test := range map[string]struct {
		rules, want string
		request     func() error
	}{
		"a read beside a write":    {"reads:secret/", line, do(clientv3.OpTxn(nil, []clientv3.Op{get}, []clientv3.Op{other}))},
		"a nested read":            {"reads:secret/", line, do(txn(other, txn(get)))},
		"a compare":                {"reads:secret/", line, do(clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Value(key), "=", "")}, []clientv3.Op{other}, nil))},
		"a put with prev_kv":       {"reads:secret/", line, do(clientv3.OpPut(key, "", clientv3.WithPrevKV()))},
		"a delete with prev_kv":    {"reads:secret/", line, do(clientv3.OpDelete(key, clientv3.WithPrevKV()))},
		"prev_kv in a transaction": {"reads:secret/", line, do(txn(clientv3.OpDelete(key, clientv3.WithPrevKV())))},
		"a put is no read":         {"reads:secret/", "", do(clientv3.OpPut(key, ""))},
		"operation 101":            {"all", line, do(txn(append(slices.Repeat([]clientv3.Op{clientv3.OpGet("x")}, 100), get)...))},
		"a revocation":             {"writes:secret/", line, func() error { _, err := c.Revoke(ctx, lease); return err }},
		"the keys of a lease":      {"reads:secret/", line, func() error { _, err := c.TimeToLive(ctx, lease, clientv3.WithAttachedKeys()); return err }},
		"an election's leader": {"reads:secret/", `{"key":"secret/","end":"secret0"}`, func() error {
			_, err := recipe.NewElectionClient(c.ActiveConnection()).Leader(ctx, &recipe.LeaderRequest{Name: []byte("secret")})
			return err
		}},
	} {
		granted, err := c.Grant(ctx, 600)
		if err != nil {
			t.Fatal(err)
		}
		lease = granted.ID
		if _, err := c.Put(ctx, key, "hunter2", clientv3.WithLease(lease)); err != nil {
			t.Fatal(err)
		}
		text := s.accessesOf(t, test.rules, func() { wantStatus(t, name, test.request(), nil) })
		if test.want == "" && text != "" || test.want != "" && strings.Count(text, test.want) != 1 {
			t.Errorf("%s: the log has %q, want %s", name, text, test.want)
		}
	}
}

func TestAccessLog_BoundsDeniedRequests(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn := s.dial(t)
	alice := withToken(t.Context(), logIn(t, conn, "alice"))
	get := rangeOp(&pb.RangeRequest{Key: []byte(strings.Repeat("z", 10_000))})
	text := s.accessesOf(t, "all", func() {
		_, _ = pb.NewKVClient(conn).Txn(alice, &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{get}, 100)}) // the log has the result
	})
	if len(text) > 10_000 || !strings.Contains(text, `"more_keys":92,"user":"alice"`) || !strings.Contains(text, "PermissionDenied") {
		t.Errorf("%d bytes that end with %q", len(text), text[max(0, len(text)-200):])
	}
}

func TestAccessLog_NamesTheUserWhoseTokenEndsDuringTheCall(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn := s.dial(t)
	_, e1 := s.client(t).UserGrantRole(t.Context(), "alice", "root")
	lease, e2 := s.client(t).Grant(t.Context(), 600)
	if err := errors.Join(e1, e2); err != nil {
		t.Fatal(err)
	}
	alice := func() context.Context { return withToken(t.Context(), logIn(t, conn, "alice")) }
	election, users := recipe.NewElectionClient(conn), pb.NewAuthClient(conn)
	text := s.accessesOf(t, "all@alice", func() {
		_, e1 := election.Campaign(alice(), &recipe.CampaignRequest{Name: []byte("a"), Lease: int64(lease.ID)})
		observed, e2 := election.Observe(alice(), &recipe.LeaderRequest{Name: []byte("a")})
		if err := errors.Join(e1, e2); err != nil {
			t.Fatal(err)
		}
		_, e1 = observed.Recv()
		_, e2 = users.UserChangePassword(alice(), &pb.AuthUserChangePasswordRequest{Name: "alice", Password: "alice"})
		_, e3 := users.AuthDisable(alice(), new(pb.AuthDisableRequest))
		if err := errors.Join(e1, e2, e3); err != nil {
			t.Fatal(err)
		}
		s.streams.stop()
		for e1 == nil { // until the handler has returned
			_, e1 = observed.Recv()
		}
	})
	for _, call := range []string{"Observe", "UserChangePassword", "AuthDisable"} {
		if !strings.Contains(text, `"call":"`+call+`"`) {
			t.Errorf("alice's log lacks %s: %s", call, text)
		}
	}
}
