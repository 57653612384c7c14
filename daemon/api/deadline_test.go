// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/raft"
)

const testTimeout = 7 * time.Second

func newDeadlines(t *testing.T) (*deadlines, context.CancelFunc) {
	base, stop := context.WithCancel(t.Context())
	return &deadlines{lifetime: base, timeout: testTimeout}, stop
}

func TestDeadlines_ConcurrentRequestsShareAContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, stop := newDeadlines(t)
		defer stop()
		ctx := t.Context()
		first := p.context(ctx, time.Now())
		time.Sleep(deadlineGrain - 1) // virtual time of synctest
		if p.context(ctx, time.Now()) != first {
			t.Error("concurrent requests do not share a context")
		}
		time.Sleep(2 * time.Nanosecond)
		second := p.context(ctx, time.Now())
		if second == first {
			t.Error("requests at different times share a context")
		}
		began := time.Now()
		<-second.Done()
		if took := time.Since(began); took < testTimeout || took > testTimeout+deadlineGrain {
			t.Errorf("waited %v", took)
		}
	})
}

func TestDeadlines_KeepEarlierClientDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, stop := newDeadlines(t)
		defer stop()
		hurry, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if p.context(hurry, time.Now()) != hurry {
			t.Error("an earlier deadline of the client was replaced")
		}
		patient, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if p.context(patient, time.Now()) == patient {
			t.Error("a later deadline of the client was kept")
		}
	})
}

func TestDeadlines_ErrorNamesTheExpiredWait(t *testing.T) {
	p, stop := newDeadlines(t)
	disconnected, disconnect := context.WithCancel(t.Context())
	disconnect()
	other := errors.New("other")
	cases := []struct {
		name      string
		ctx       context.Context
		err, want error
	}{
		{"no error", t.Context(), nil, nil},
		{"another error", t.Context(), other, other},
		{"the client disconnected", disconnected, context.DeadlineExceeded, context.Canceled},
		{"the cluster took too long", t.Context(), context.DeadlineExceeded, rpctypes.ErrGRPCTimeout},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if got := p.waitError(c.ctx, c.err); !errors.Is(got, c.want) {
				t.Fatalf("got %v, want %v", got, c.want)
			}
		})
	}
	leaderless := fmt.Errorf("%w: %w", raft.ErrNoLeader, context.DeadlineExceeded)
	if got := p.waitError(t.Context(), leaderless); !errors.Is(got, rpctypes.ErrGRPCTimeout) {
		t.Errorf("no leader: got %v", got)
	}
	if got := p.leaderWaitError(t.Context(), leaderless); !errors.Is(got, rpctypes.ErrGRPCNoLeader) {
		t.Errorf("no leader for a leader's answer: got %v", got)
	}
	if got := p.leaderWaitError(t.Context(), context.DeadlineExceeded); !errors.Is(got, rpctypes.ErrGRPCTimeout) {
		t.Errorf("the leader took too long: got %v", got)
	}
	if got := p.leaderWaitError(disconnected, leaderless); !errors.Is(got, context.Canceled) {
		t.Errorf("the client disconnected: got %v", got)
	}
	stop()
	if got := p.waitError(t.Context(), context.Canceled); !errors.Is(got, admission.ErrStopping) {
		t.Fatalf("stopping: got %v", got)
	}
}

func TestDeadlines_EndWaitsForConsensus(t *testing.T) {
	s := startServer(t, func(c *Config) { c.RequestTimeout = 50 * time.Millisecond })
	client := pb.NewKVClient(s.dial(t))
	s.node.fail(nodeFaults{hold: func(ctx context.Context) error {
		<-ctx.Done()
		return fmt.Errorf("%w: %w", raft.ErrUnknown, ctx.Err())
	}})
	_, put := client.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
	_, get := client.Range(t.Context(), &pb.RangeRequest{Key: []byte("k")})
	for name, err := range map[string]error{"put": put, "get": get} {
		if err == nil || err.Error() != rpctypes.ErrGRPCTimeout.Error() {
			t.Errorf("%s: got %v", name, err)
		}
	}
	hurry, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := client.Put(hurry, &pb.PutRequest{Key: []byte("k")}); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("got %v", err)
	}
}
