// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/internal/rpcerror"
)

const (
	// checkInterval is how often an agent asks for the member list. The request
	// needs a quorum, so it also shows whether the member is part of one.
	checkInterval = 10 * time.Second
	checkTimeout  = 5 * time.Second
	// stallTimeout is checkTimeout when leases wait for their renewal.
	stallTimeout = time.Second
	// For avoidTime, a member without a quorum is dialed only if no other has responded
	// within avoidDelay. It may have recovered, and be the only one in reach.
	avoidTime, avoidDelay = time.Minute, 2 * time.Second
)

// followCluster keeps the members' addresses current, and leaves a member that has lost
// the others.
func (i *identity) followCluster(ctx context.Context) {
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for timeout := checkTimeout; ; {
		i.checkMember(ctx, timeout)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			timeout = checkTimeout
		case <-i.stalled:
			timeout = stallTimeout
		}
	}
}

func (i *identity) checkMember(ctx context.Context, timeout time.Duration) {
	list, err := memberList(ctx, router{i.upstream, i.agent.admin}, timeout)
	_, connected := i.upstream.current()
	switch {
	case err == nil:
		i.noteMembers(list)
	case hasQuorum(err):
	case i.upstream.leave(ctx):
		i.agent.log.Warn("left a member without a quorum", "user", i.user, "cause", err)
	case connected:
		i.checksWithoutQuorum.Add(1)
		return
	}
	i.checksWithoutQuorum.Store(0)
}

// lacksQuorum reports whether the last checks have found no member with a quorum. One check is
// not enough, because it may fall into an election.
func (i *identity) lacksQuorum() bool { return i.checksWithoutQuorum.Load() >= 2 }

// stall has followCluster check the member now.
func (i *identity) stall() {
	select {
	case i.stalled <- struct{}{}:
	default: // it will
	}
}

func memberList(ctx context.Context, member grpc.ClientConnInterface, timeout time.Duration) ([]*pb.Member, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	list, err := pb.NewClusterClient(member).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	return list.GetMembers(), err
}

// hasQuorum infers from memberList's error whether the member has a quorum. A refusal
// implies that it does.
func hasQuorum(err error) bool { return !rpcerror.Unserved(err) }

func (i *identity) noteMembers(list []*pb.Member) {
	var urls []string
	for _, m := range list {
		urls = append(urls, m.ClientURLs...)
	}
	if err := i.bundle.SetEndpoints(urls); err != nil {
		i.agent.log.Warn("cannot store the members' addresses", "user", i.user, "cause", err)
	}
	i.agent.noteCluster(i.upstream)
}

// leave switches to another member if one has a quorum. Otherwise it stays, because this
// member still serves requests that need no quorum.
func (u *upstream) leave(ctx context.Context) bool {
	here := u.currentLink()
	u.mu.Lock()
	endpoint, member := here.endpoint, here.member.ID
	u.mu.Unlock()
	if endpoint == "" {
		return false // it was never connected
	}
	others := slices.DeleteFunc(slices.Clone(u.bundle.Endpoints()), func(e string) bool { return e == endpoint })
	for _, other := range append(others, endpoint) { // which may be a load balancer
		if !u.quorumAt(ctx, other, member) {
			continue
		}
		u.mu.Lock()
		u.avoided[endpoint] = time.Now().Add(avoidTime)
		delete(u.avoided, other)
		u.mu.Unlock()
		if u.replace() == nil {
			u.drop(here) // its requests would wait, and watches see nothing new
			return true
		}
	}
	return false
}

// quorumAt asks the member at an endpoint over a connection of its own. It returns false
// if that is the member with the ID except.
func (u *upstream) quorumAt(ctx context.Context, endpoint, except string) bool {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	conn, err := grpc.NewClient("passthrough:///cleat", grpc.WithTransportCredentials(insecure.NewCredentials()), // as in newUpstream
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			won, err := dialNearest(ctx, []candidate{{endpoint: endpoint}}, protocol(u.bundle, "h2"), nil)
			if err == nil && memberOf(won.tls).ID == except {
				return nil, errors.Join(errors.New("the same member responds"), won.Close())
			}
			return won.Conn, err
		}))
	if err != nil {
		return false
	}
	defer conn.Close()
	_, err = memberList(ctx, conn, checkTimeout)
	return ctx.Err() == nil && hasQuorum(err)
}

// candidates returns all endpoints. Those to avoid are delayed, unless no other is left.
func (u *upstream) candidates() (all []candidate) {
	endpoints, now := u.bundle.Endpoints(), time.Now()
	u.mu.Lock()
	defer u.mu.Unlock()
	preferred := func(endpoint string) bool { return !now.Before(u.avoided[endpoint]) }
	for _, endpoint := range endpoints {
		c := candidate{endpoint: endpoint}
		if !preferred(endpoint) && slices.ContainsFunc(endpoints, preferred) {
			c.delay = avoidDelay
		}
		all = append(all, c)
	}
	return all
}
