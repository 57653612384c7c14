// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// users have certificates. The first is root.
var users = []string{root, "alice", "bob"}

// client sends requests one after the other. One goroutine uses it.
type client struct {
	*rand.Rand
	w           *Workload
	ctx         context.Context
	keys        [][]byte
	target      *target
	user        string
	conn        grpc.ClientConnInterface
	prefix      string // of a tenant
	own         int64  // a tenant's lease, or 0
	token       string
	needsLeader bool
	timeout     time.Duration
	mayFail     bool // its requests may exceed a limit
	failed      bool // a request has failed for lack of a cluster
}

// fork returns a new client of a random target and user.
func (c *client) fork() *client {
	f := &client{Rand: rand.New(rand.NewPCG(c.Uint64(), 0)), w: c.w, ctx: c.ctx, keys: c.keys, timeout: requestTimeout}
	f.needsLeader = f.chance(10)
	if c.prefix != "" {
		f.prefix, f.own = c.prefix, c.own
		return f.on(pick(f.Rand, c.w.tenants...), root)
	}
	t := pick(f.Rand, c.w.targets...)
	return f.on(t, pick(f.Rand, c.w.usersOf(t)...))
}

func (c *client) on(t *target, user string) *client {
	c.target, c.user, c.conn = t, user, t.conns[user]
	if c.prefix != "" {
		c.conn = tenantConn{t.tenant}
	}
	return c
}

func (c *client) asRoot() *client { return c.fork().on(c.target, root) }

func (c *client) spawn(run func(*client)) { c.w.clients.Go(func() { run(c) }) }

func (c *client) chance(percent int) bool { return c.IntN(100) < percent }

// upTo returns a random duration below the limit.
func (c *client) upTo(limit time.Duration) time.Duration {
	return time.Duration(c.Int64N(int64(limit)))
}

// sleep returns false if the client has to stop.
func (c *client) sleep(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.ctx.Done():
	}
	return c.ctx.Err() == nil
}

// insist repeats a request as root, on any target, until the cluster has decided it.
func (c *client) insist(try func(*client) error) {
	for {
		err := try(c.fork().asRoot())
		if err == nil || isVerdict(err) && !staleIdentity(err) || !c.sleep(200*time.Millisecond) {
			return
		}
	}
}

// prepare writes the filler keys and sets up users.
func (c *client) prepare() {
	const batch = 100
	for first := 0; first < c.w.profile.filler; first += batch {
		c.insist(func(c *client) error {
			r := new(pb.TxnRequest)
			for i := first; i < min(first+batch, c.w.profile.filler); i++ {
				r.Success = append(r.Success, putOp(&pb.PutRequest{Key: fillerKey(i), Value: c.bytes(pick(c.Rand, 4, 4, 4, 260))}))
			}
			return c.write(pb.KV_Txn_FullMethodName, r, new(pb.TxnResponse))
		})
	}
	if c.w.profile.large {
		c.asRoot().spawn((*client).useLargeValue)
	}
	if c.w.profile.auth {
		c.prepareUsers()
	}
}

func fillerKey(i int) []byte { return fmt.Appendf(nil, "f/%04d", i) }

// runSteadily keeps one target busy, so that every fault meets requests. It does not
// wait for responses: a member that hangs collects them.
func (c *client) runSteadily() {
	for c.sleep(c.upTo(time.Duration(float64(len(c.w.targets))*c.w.config.Idleness*400) * time.Millisecond)) {
		run := pick(c.Rand, (*client).put, (*client).getKey, pickKind(c.Rand, c.w.profile.kinds).run)
		c.fork().on(c.target, root).spawn(run)
	}
}

func (c *client) runBursts() {
	p := c.w.profile
	due := func(every time.Duration) bool { return c.upTo(every) < p.pause }
	for c.sleep(c.upTo(2 * p.pause)) {
		c.w.locked(func() {
			close(c.w.bursting)
			c.w.bursting = make(chan struct{})
		})
		c.fork().spawn((*client).burst)
		if p.alarms && due(30*time.Second) {
			c.fork().spawn((*client).raiseAlarm)
		}
		if p.floods && due(90*time.Second) {
			c.fork().asRoot().spawn((*client).flood)
		}
		if p.large && due(2*time.Minute) {
			c.fork().asRoot().spawn((*client).useLargeValue)
		}
		if len(c.w.tenants) > 0 && c.chance(60) {
			c.asTenant().spawn((*client).runTenant)
		}
		if p.snapshots && due(time.Minute) {
			c.fork().asRoot().spawn((*client).snapshot)
		}
	}
}

func (w *Workload) nextBurst() (begins <-chan struct{}) {
	w.locked(func() { begins = w.bursting })
	return begins
}

// burst runs concurrent clients that conflict: often on a few keys, with a few kinds of
// requests, or on one target.
func (c *client) burst() {
	kinds, oneTarget := c.w.profile.kinds, c.chance(30)
	if c.chance(50) {
		kinds = []kind{pickKind(c.Rand, kinds), pickKind(c.Rand, kinds), pickKind(c.Rand, kinds)}
	}
	if c.chance(50) {
		c.keys = [][]byte{c.key(), c.key(), c.key()}
	}
	var running sync.WaitGroup
	defer running.Wait()
	for range 2 + c.IntN(c.w.profile.width) {
		f := c.fork()
		if oneTarget {
			f.on(c.target, c.user)
		}
		running.Go(func() {
			for n := 1 + f.IntN(8); n > 0 && !f.failed && f.ctx.Err() == nil; n-- {
				f.timeout = requestTimeout
				if f.chance(2) {
					f.timeout = f.upTo(10 * time.Millisecond)
				}
				pickKind(f.Rand, kinds).run(f)
			}
		})
	}
}
