// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// From the moment at which the second site accepts writes, no member of the first may confirm a
// request that promises current data. That holds at once, also for a member that lags, is cut off or
// restarts. A watch needs no quorum, so it must only be canceled once its member reaches the others.
const (
	ruleHandedOver = "a cluster that has handed over stops acting for the data"
	ruleKeepsLock  = "a lock outlives a planned take-over"

	stateMissedFence = "a member that has missed a take-over returns"
)

// handOver lets the second site take over behind a fence, while clients stay at the first.
func (s *secondSite) handOver() {
	keepsLock, resume := s.has("a held lock", 1, 2), nothing
	if keepsLock {
		resume = s.hush()
	}
	s.lock()
	rules, held := s.authRevision(), s.holder
	ctx, leave := context.WithCancel(context.Background())
	defer leave()
	var clients []*straggler
	for _, m := range s.first {
		clients = append(clients, s.stayAt(ctx, m, held.lease))
	}
	comeBack := s.missTakeOver()
	s.takeOver(append(s.command, "--take-over"))
	_, _ = s.put(pick(s.dice, s.first...), 0) // the site must have it, if it succeeds
	comeBack()
	for _, c := range clients {
		s.insist(ruleHandedOver, fmt.Sprint("the watches at ", c.at), c.checkWatches)
	}
	if s.has("a restart", 1, 2) {
		s.crash(s.first...)()
		time.Sleep(4 * s.plan.timeout) // a new leader would begin to renew leases
	}
	leave()
	if keepsLock {
		s.checkLock(held)
	}
	resume()
	s.found(s.site, math.MaxInt64)
	s.checkRules(rules)
	s.reach(stateTakenOver)
}

// missTakeOver stops or isolates a member that the first site can spare, often its leader.
func (s *secondSite) missTakeOver() (comeBack func()) {
	if len(votersOf(s.first)) < 3 {
		return nothing
	}
	m := pick(s.dice, s.first...)
	for _, o := range s.first {
		if r := o.running(); r != nil && r.leads != 0 && s.oneIn(2) {
			m = o
		}
	}
	s.reach(stateMissedFence)
	if s.oneIn(3) {
		return s.halt(m)
	}
	s.logf("%s is isolated", m)
	return cut(linksBetween([]*machine{m}, s.except(m)))
}

// checkLock requires that the holder has the same token at the second site, and can renew its lease.
func (s *secondSite) checkLock(held holder) {
	for _, kv := range s.readAll(s.site).Kvs {
		if kv.Lease == held.lease && kv.CreateRevision == held.token {
			moved := &straggler{secondSite: s, at: s.site, lease: held.lease}
			s.insist(ruleKeepsLock, "a renewal at the second site", moved.renew)
			return
		}
	}
	s.require(ruleKeepsLock, errors.New("its key is gone"), "the holder with the token %d", held.token)
}

// straggler is a client that nobody has moved to the second site. Its streams are older than the
// take-over, unless a fault has broken them.
type straggler struct {
	*secondSite
	at       *machine
	lease    int64
	renewals pb.Lease_LeaseKeepAliveClient // nil: it needs a new stream
	watching bool
}

// stayAt starts a client of a member, which runs until ctx is done.
func (s *secondSite) stayAt(ctx context.Context, m *machine, lease int64) *straggler {
	c := &straggler{secondSite: s, at: m, lease: lease}
	c.renewals, _ = pb.NewLeaseClient(s.conn(m)).LeaseKeepAlive(ctx) // renew opens another one
	stream, err := openWatch(ctx, s.conn(m), &pb.WatchCreateRequest{Key: []byte(healthKey)})
	go func() {
		for c.watching = true; err == nil; {
			_, err = stream.Recv()
		}
		c.watching = false
	}()
	for _, r := range []struct {
		name string
		send func(context.Context) error
	}{
		{"a linearizable read", c.read}, {"a transaction that only reads", c.readInTxn},
		{"a renewal", c.renew}, {"a change of access", c.addRole},
	} {
		go c.repeat(ctx, r.name, r.send, newDice(s.Uint64(), 0))
	}
	return c
}

// repeat sends a request again and again, from the moment at which the second site has taken over.
func (c *straggler) repeat(ctx context.Context, request string, send func(context.Context) error, d dice) {
	for !c.hasTakenOver() && ctx.Err() == nil {
		time.Sleep(5 * time.Millisecond)
	}
	for ; ctx.Err() == nil; time.Sleep(d.duration(20*time.Millisecond, time.Second)) {
		short, cancel := context.WithTimeout(ctx, 2*time.Second)
		if send(short) == nil {
			c.failf(ruleHandedOver, "%s confirms %s after %s has taken over", c.at, request, c.site)
		}
		cancel()
	}
}

// hasTakenOver may be late. A member that replays its log may not have reached its first load.
func (s *secondSite) hasTakenOver() bool {
	r := s.site.running()
	return r != nil && s.site.ready && !r.node.Status().Replaying && r.state.Source() == 0
}

func (c *straggler) read(ctx context.Context) error {
	_, err := pb.NewKVClient(c.conn(c.at)).Range(ctx, &pb.RangeRequest{Key: []byte(healthKey)})
	return err
}

func (c *straggler) readInTxn(ctx context.Context) error {
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(healthKey)}}}
	_, err := pb.NewKVClient(c.conn(c.at)).Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{read}})
	return err
}

func (c *straggler) addRole(ctx context.Context) error {
	_, err := pb.NewAuthClient(c.conn(c.at)).RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "straggler"})
	return err
}

// renew uses each stream once.
func (c *straggler) renew(ctx context.Context) (err error) {
	stream := c.renewals
	c.renewals = nil
	if stream == nil {
		stream, err = pb.NewLeaseClient(c.conn(c.at)).LeaseKeepAlive(ctx)
	}
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: c.lease}) // Recv returns the error
	r, err := stream.Recv()
	if err == nil && r.TTL <= 0 {
		return errors.New("the lease has expired")
	}
	return err
}

// checkWatches returns an error unless the old watch is canceled, and a new one is refused.
func (c *straggler) checkWatches(ctx context.Context) error {
	if c.watching {
		return errors.New("one is still open")
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	stream, err := openWatch(ctx, c.conn(c.at), &pb.WatchCreateRequest{Key: []byte(healthKey)})
	if stream != nil {
		_, err = stream.Recv() // it also has the reason for which Send has failed
	}
	if status.Code(err) != codes.FailedPrecondition {
		return fmt.Errorf("a new one is not refused: %v", err)
	}
	return nil
}
