// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
)

type leaseServer struct {
	*replica
	recorder  *recorder
	writer    *writer
	forwarder *leaseForwarder
	owners    *activity.Owners
	group     *sync.WaitGroup // Stop waits for it
	minTTL    int64           // seconds
}

func (s *leaseServer) describe(d *description) {
	unary(d, "LeaseGrant", s.leaseGrant)
	unary(d, "LeaseRevoke", s.leaseRevoke)
	unary(d, "LeaseTimeToLive", s.leaseTimeToLive)
	unary(d, "LeaseLeases", s.leaseLeases)
	d.stream("LeaseKeepAlive", bidiStream, s.leaseKeepAlive)
}

// leaseGrant chooses the ID and raises the TTL before the proposal: applying a
// command must be deterministic.
func (s *leaseServer) leaseGrant(ctx context.Context, c call, r *pb.LeaseGrantRequest) (_ any, err error) {
	c, err = s.writer.teams.pace(ctx, c, r)
	if err != nil {
		return nil, err
	}
	releaseSpace, err := s.writer.reserveSpace(ctx, state.LeaseCost)
	if err != nil {
		return nil, err
	}
	defer func() { settleSpace(releaseSpace, err) }()
	id, err := c.requireUser(ctx)
	if err != nil {
		return nil, err
	}
	if !id.Root {
		done, err := s.admission.AdmitLease(state.LeaseOwner(id.Name, s.machine.Format()), s.machine.Leases())
		if err != nil {
			return nil, err
		}
		defer done()
	}
	for r.ID == 0 {
		r.ID = rand.Int64()
	}
	r.TTL = max(r.TTL, s.minTTL)
	response, err := s.write(ctx, c, state.LeaseGrantCommand(id, r))
	if err == nil {
		s.owners.NoteGrant(r.ID, c.client(), c.start)
	}
	return response, err
}

func (s *leaseServer) leaseRevoke(ctx context.Context, c call, r *pb.LeaseRevokeRequest) (_ any, err error) {
	c, err = s.writer.teams.pace(ctx, c, r)
	if err != nil {
		return nil, err
	}
	if s.recorder.enabled() {
		reserved, refusal := s.reserveLoggedKeys(ctx, c, r.ID)
		if refusal != nil {
			s.recorder.recordLease(c, accesslog.Access{Call: "LeaseRevoke", Write: true, Lease: r.ID}, nil, refusal)
			return nil, refusal
		}
		defer reserved.Adjust(nil)
		record := s.recorder.recordRevocation(c, r.ID)
		defer func() { record(err) }()
	}
	id, err := c.requireUser(ctx)
	if err != nil {
		return nil, err
	}
	done, err := s.writer.admitRevocation(ctx, c, id, r.ID)
	if err != nil {
		return nil, err
	}
	if done == nil {
		return s.write(ctx, c, state.LeaseRevokeCommand(id, r))
	}
	response, err := s.write(ctx, c.restarted(), state.LeaseRevokeCommand(id, r))
	done(mayHaveRun(err))
	return response, err
}

var errTooManyLoggedKeys = status.Error(codes.ResourceExhausted,
	"cleat: this member has no memory to record all keys of the lease in its access log: delete them first, let the lease expire, or raise memory-bytes")

// reserveLoggedKeys reserves the memory of a lease's keys, which the access log needs all at once.
// They take about twice as much as in a response.
func (s *leaseServer) reserveLoggedKeys(ctx context.Context, c call, id int64) (*admission.Reservation, error) {
	reserved, err := s.admission.Read(ctx, &c.Caller, func(step func(int) error) (int, error) {
		_, err := s.machine.ReadLeaseKeys(state.Identity{Root: true}, id, func(bytes int) error { return step(2 * bytes) })
		if errors.Is(err, lease.ErrNotFound) { // the revocation reports that
			err = nil
		}
		return 0, err
	})
	if errors.Is(err, admission.ErrTooLarge) {
		err = errTooManyLoggedKeys
	}
	return reserved, err
}

// errRegranted makes leaseTimeToLive start over. The keys that it has read may belong to a
// newer grant of the ID than the TTLs.
var errRegranted = errors.New("api: the lease was granted anew")

func (s *leaseServer) leaseTimeToLive(ctx context.Context, c call, r *pb.LeaseTimeToLiveRequest) (_ any, err error) {
	var keys [][]byte
	if s.recorder.enabled() {
		defer func() {
			s.recorder.recordLease(c, accesslog.Access{Call: "LeaseTimeToLive", Lease: r.ID}, keys, err)
		}()
	}
	if err := s.syncWith(ctx, c.start, s.deadlines.leaderWaitError); err != nil {
		return nil, err
	}
	if err := s.checkOpen(ctx); err != nil {
		return nil, err
	}
	id, err := c.requireUser(ctx)
	if err != nil {
		return nil, err
	}
	var ttl *pb.LeaseTimeToLiveResponse
	for err = errRegranted; errors.Is(err, errRegranted); {
		asked, _ := s.machine.Leases().Lookup(r.ID)
		ttl, err = s.timeToLive(s.deadlines.context(ctx, c.start), r.ID)
		if err != nil || !r.Keys {
			break
		}
		var response any
		response, err = s.readList(ctx, c, func(reserve func(int) error) (_ proto.Message, err error) {
			ttl.Keys, err = s.machine.ReadLeaseKeys(id, r.ID, reserve)
			if err == nil && !s.machine.Leases().Contains(asked.Ref()) {
				err = errRegranted
			}
			return ttl, err
		})
		if !errors.Is(err, lease.ErrNotFound) && !errors.Is(err, errRegranted) {
			keys = ttl.Keys
			return response, err
		}
	}
	if errors.Is(err, lease.ErrNotFound) {
		ttl, err = &pb.LeaseTimeToLiveResponse{ID: r.ID, TTL: -1}, nil
	}
	if err != nil {
		return nil, s.deadlines.leaderWaitError(ctx, err)
	}
	ttl.Header = s.encode.Header(s.revision())
	return ttl, nil
}

// timeToLive starts over if the ID was granted anew while it waited for the leader,
// because the two TTLs would belong to different leases.
func (s *leaseServer) timeToLive(ctx context.Context, id int64) (*pb.LeaseTimeToLiveResponse, error) {
	leases := s.machine.Leases()
	for l, known := leases.Lookup(id); known; {
		remaining, err := s.forwarder.askKeeper(ctx, forwardRemaining, id)
		if err == nil {
			err = s.node.AwaitReadIndex(ctx)
		}
		if err != nil {
			return nil, err
		}
		asked := l
		l, known = leases.Lookup(id)
		if known && l.Granted == asked.Granted {
			return &pb.LeaseTimeToLiveResponse{ID: id, TTL: remaining / int64(time.Second), GrantedTTL: l.TTL}, nil
		}
	}
	return nil, lease.ErrNotFound
}

func (s *leaseServer) leaseLeases(ctx context.Context, c call, _ *pb.LeaseLeasesRequest) (any, error) {
	// A deposed leader or a lagging follower lacks new leases. Only a member that knows
	// no leader lists its own, as etcd does without a quorum.
	if s.node.Status().Leader != 0 {
		if err := s.sync(ctx, c.start); err != nil && s.node.Status().Leader != 0 {
			return nil, err
		}
	}
	if err := cmp.Or(s.checkOpen(ctx), s.awaitReplay(ctx)); err != nil {
		return nil, err
	}
	id, err := c.identity(ctx)
	if err != nil {
		return nil, err
	}
	return s.readList(ctx, c, func(reserve func(int) error) (proto.Message, error) {
		if err := reserve(s.machine.Leases().Len() * listedLeaseBytes); err != nil {
			return nil, err
		}
		leases, err := s.machine.ListLeases(id)
		if err != nil {
			return nil, err
		}
		leaderCtx, cancel := context.WithTimeout(ctx, listLeaderTimeout)
		defer cancel()
		s.forwarder.sortByExpiry(leaderCtx, leases)
		response := new(pb.LeaseLeasesResponse)
		for _, l := range leases {
			response.Leases = append(response.Leases, &pb.LeaseStatus{ID: l.ID})
		}
		return response, nil
	})
}

// listedLeaseBytes is the memory that sorting and encoding a list takes for each lease.
const listedLeaseBytes = 192

// readList admits a response that lists leases or their keys as a read. list calls
// reserve before it takes memory, and returns the response without its header.
func (s *leaseServer) readList(ctx context.Context, c call, list func(reserve func(bytes int) error) (proto.Message, error)) (any, error) {
	return s.readReply(ctx, c, func(step func(int) error) (state.Reply, error) {
		response, err := list(step)
		if err != nil {
			return state.Reply{}, err
		}
		payload, err := proto.Marshal(response)
		return state.Reply{Revision: s.revision(), Payload: payload}, err
	})
}
