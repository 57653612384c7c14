// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
)

// The agent checks its member by asking for the member list, which needs a quorum. It does so
// at intervals, and at once when a client's request stalls. If the response is late, it asks
// the other members too:
//
//	the member responds after all                            stay
//	another has a quorum, and then the member has one too    stay: that was an election
//	another has a quorum, and the member has none            leave
//	none has a quorum                                        stay, and report it
//
// Leaving fails the writes in flight, so it needs this evidence. Without any quorum the agent
// stays, because its member still serves the requests that need none.

const (
	// checkInterval is the longest time between two checks, and checkPause the shortest.
	checkInterval, checkPause = 10 * time.Second, 250 * time.Millisecond
	// askInterval is how often a member that reports no quorum is asked again.
	askInterval = 100 * time.Millisecond
	// probeTimeout limits a health check over HTTP.
	probeTimeout = 3 * time.Second
	// For avoidTime, a member without a quorum is dialed only if no other has responded
	// within avoidDelay. It may have recovered, and be the only one in reach.
	avoidTime, avoidDelay = time.Minute, 2 * time.Second
)

// patience has the timeouts of a check.
type patience struct {
	prompt time.Duration // until the other members are asked
	grace  time.Duration // for the member to confirm a quorum that another one has
	check  time.Duration // for all of it; an election takes less
}

// With stallTimeout of the proxy, the agent leaves a member after 2 seconds. Patroni gives a
// request 3.3 seconds by default.
var defaultPatience = patience{prompt: 500 * time.Millisecond, grace: time.Second, check: 5 * time.Second}

// followCluster keeps the members' addresses current, and leaves a member that hangs or has
// lost the others.
func (i *identity) followCluster(ctx context.Context) {
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		i.checkMember(ctx)
		if backoff.Sleep(ctx, checkPause) != nil {
			return
		}
		if i.lacksQuorum.Load() {
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-i.stalled:
		}
	}
}

func (i *identity) checkMember(ctx context.Context) {
	asking, stop := context.WithTimeout(ctx, i.patience.check)
	defer stop()
	var survey sync.WaitGroup
	var better string // an endpoint with a quorum
	var here *link
	survey.Go(func() {
		if backoff.Sleep(asking, i.patience.prompt) != nil {
			return
		}
		var hopeless bool
		here, better, hopeless = i.upstream.survey(asking, i.patience.grace)
		if hopeless {
			stop()
		}
	})
	list, err := awaitQuorum(asking, router{member: i.upstream})
	stop()
	survey.Wait()
	switch {
	case err == nil:
		i.noteMembers(list)
		i.checkHandOver(ctx)
		i.upstream.checkReplaced(ctx, i.patience.check)
	case hasQuorum(err) || ctx.Err() != nil:
	case better != "":
		left, _ := i.upstream.current()
		i.agent.log.Warn("leaving a member that hangs or has no quorum", "user", i.user, "member", left.Name)
		i.upstream.leave(here, better)
		i.upstream.checkReplaced(ctx, i.patience.grace)
	default:
		_, connected := i.upstream.current()
		i.lacksQuorum.Store(connected)
		return
	}
	i.lacksQuorum.Store(false)
}

// checkHandOver keeps the previous result if the member does not respond within grace.
func (i *identity) checkHandOver(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, i.patience.grace)
	defer cancel()
	if handedOver, known := hasHandedOver(ctx, router{member: i.upstream}); known {
		i.handedOver.Store(handedOver)
	}
}

// hasHandedOver reports whether a second site has taken over from the member's cluster, which
// then still has a quorum and lists its members. It opens a keep-alive stream and renews
// nothing: unlike a read, that needs no permission and leaves no entry in the access log.
func hasHandedOver(ctx context.Context, member grpc.ClientConnInterface) (handedOver, known bool) {
	stream, err := pb.NewLeaseClient(member).LeaseKeepAlive(ctx)
	if err == nil {
		_ = stream.CloseSend() // receiving returns the reason
		_, err = stream.Recv()
	}
	handedOver = reason.Is(err, reason.HandedOver)
	return handedOver, handedOver || errors.Is(err, io.EOF)
}

// probe returns why requests of one of these users fail now, or "". It asks for all at once,
// because the round trips of many users would add up to probeTimeout.
func (a *Agent) probe(ctx context.Context, users []string, linearizable bool) (problem string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	problems := make([]string, len(users))
	var asking sync.WaitGroup
	for n, user := range users {
		asking.Go(func() { problems[n] = a.probeUser(ctx, user, linearizable) })
	}
	asking.Wait()
	return cmp.Or(problems...)
}

func (a *Agent) probeUser(ctx context.Context, user string, linearizable bool) (problem string) {
	i := a.identity(user)
	if i == nil {
		return "NO MEMBER REACHED"
	}
	member, err := i.upstream.awaitMember(ctx)
	if err != nil {
		return "NO MEMBER REACHED"
	}
	_, err = pb.NewClusterClient(member).MemberList(ctx, &pb.MemberListRequest{Linearizable: linearizable})
	if !hasQuorum(err) {
		i.stall()
		return "NO QUORUM"
	}
	if !linearizable {
		return ""
	}
	if handedOver, _ := hasHandedOver(ctx, member); handedOver {
		return "FENCED" // as at a member
	}
	return ""
}

// stall has followCluster check the member now.
func (i *identity) stall() {
	select {
	case i.stalled <- struct{}{}:
	default: // it will
	}
}

// awaitQuorum asks for the member list until the member has a quorum, or ctx is done.
func awaitQuorum(ctx context.Context, member grpc.ClientConnInterface) ([]*pb.Member, error) {
	for {
		list, err := pb.NewClusterClient(member).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		if hasQuorum(err) || backoff.Sleep(ctx, askInterval) != nil {
			return list.GetMembers(), err
		}
	}
}

// hasQuorum infers from the error of a linearizable request whether the member has a quorum.
// A refusal implies that it does.
func hasQuorum(err error) bool {
	return !rpcerror.Unserved(err) && status.Code(err) != codes.Canceled
}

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

// survey returns the current link, and an endpoint at which another member has a quorum, or "".
// The link is hopeless if its member then confirms no quorum within grace. That is asked over
// a new connection, because the link may only be busy with large responses.
func (u *upstream) survey(ctx context.Context, grace time.Duration) (here *link, better string, hopeless bool) {
	here, err := u.awaitMember(ctx)
	if err != nil {
		return nil, "", false // the link is dialing all members already
	}
	u.mu.Lock()
	endpoint, member := here.endpoint, here.member.ID
	u.mu.Unlock()
	better = u.firstWithQuorum(ctx, member)
	if better == "" {
		return here, "", false
	}
	confirming, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	hopeless = !u.quorumAt(confirming, endpoint, func(id string) bool { return id == member })
	<-confirming.Done() // meanwhile the link may respond
	if now, _ := u.current(); now.ID != member || ctx.Err() != nil {
		return here, "", false // the link has moved, or the member had less than grace
	}
	return here, better, hopeless
}

// firstWithQuorum asks at all endpoints at once, so that none that hangs delays the others. That
// of the excepted member is among them, because it may be a load balancer.
func (u *upstream) firstWithQuorum(ctx context.Context, except string) (endpoint string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var asking sync.WaitGroup
	var first sync.Once
	for _, e := range u.bundle.Endpoints() {
		asking.Go(func() {
			if u.quorumAt(ctx, e, func(id string) bool { return id != except }) {
				first.Do(func() { endpoint = e })
				cancel()
			}
		})
	}
	asking.Wait()
	return endpoint
}

// quorumAt waits for the quorum of the member at an endpoint, over a connection of its own.
// It returns false for a member whose ID is not wanted.
func (u *upstream) quorumAt(ctx context.Context, endpoint string, wanted func(id string) bool) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := grpc.NewClient("passthrough:///cleat", grpc.WithTransportCredentials(insecure.NewCredentials()), // as in newLink
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			won, err := dialNearest(ctx, []candidate{{endpoint: endpoint}}, grpcTLS(u.bundle), nil)
			if err == nil && !wanted(memberOf(won.tls).ID) {
				cancel()
				return nil, errors.Join(errors.New("the wrong member responds"), won.Close())
			}
			return won.Conn, err
		}))
	if err != nil {
		return false
	}
	defer conn.Close()
	_, err = awaitQuorum(ctx, conn)
	return hasQuorum(err)
}

// leave closes a link, and avoids its endpoint from now on.
func (u *upstream) leave(here *link, better string) {
	u.mu.Lock()
	u.avoided[here.endpoint] = time.Now().Add(avoidTime)
	delete(u.avoided, better)
	u.mu.Unlock()
	if u.replace() == nil {
		u.drop(here) // its requests would wait, and watches see nothing new
	}
}

// checkReplaced closes the replaced links whose member confirms no quorum within timeout. They still
// carry the streams from before a renewal or a login. The caller has found a member that has one.
func (u *upstream) checkReplaced(ctx context.Context, timeout time.Duration) {
	u.mu.Lock()
	replaced := slices.Collect(maps.Keys(u.old))
	u.mu.Unlock()
	asking, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var checks sync.WaitGroup
	defer checks.Wait()
	for _, l := range replaced {
		if l.GetState() != connectivity.Ready { // a check would make it dial again
			continue
		}
		checks.Go(func() {
			if _, err := awaitQuorum(asking, l); !hasQuorum(err) && ctx.Err() == nil {
				u.drop(l)
			}
		})
	}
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
