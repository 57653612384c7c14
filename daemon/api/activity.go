// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/watch"
)

const activityService = "cleat.admin.v1.Activity"

// A request for activity is forwarded to all members, so its size and concurrency are limited.
const (
	maxActivityLimit       = 10_000
	maxActivityPrefixBytes = 4 << 10
	maxActivityRequests    = 4 // the others wait
)

type activityServer struct {
	*replica
	tracker *activity.Tracker
	revoker *leaseServer
	watches *watchServer
	slots   chan struct{}             // has a token for each running request
	peers   iter.Seq[*admission.Peer] // the peers of the open TLS connections

	leaseOrder atomic.Pointer[leaseOrder] // cached from the last listing that needed several pages

	memberID  uint64
	others    func(context.Context, *admin.OwnReportRequest) *admin.ReportResponse // may be nil
	remaining func(id int64) (time.Duration, bool)                                 // may be nil
}

func (s *activityServer) describe(d *description) {
	unary(d, "Report", adminOnly(inSlot(s.slots, s.report)))
	unary(d, "Leases", adminOnly(inSlot(s.slots, s.leases)))
	unary(d, "Locks", adminOnly(inSlot(s.slots, s.locks)))
	unary(d, "RevokeLeases", logged(s.log, adminOnly(inSlot(s.slots, s.revoker.revokeOwned))))
}

// inSlot wraps a handler of which only cap(slots) may run at once.
func inSlot[P any](slots chan struct{}, handle handler[P]) handler[P] {
	return func(ctx context.Context, c call, r P) (any, error) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			return handle(ctx, c.restarted(), r)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func checkListing(limit int64, prefix []byte) error {
	if limit < 0 || limit > maxActivityLimit {
		return status.Errorf(codes.InvalidArgument, "cleat: the limit %d is not between 0 and %d", limit, maxActivityLimit)
	}
	if len(prefix) > maxActivityPrefixBytes {
		return status.Errorf(codes.InvalidArgument, "cleat: the prefix has %d bytes, the limit is %d", len(prefix), maxActivityPrefixBytes)
	}
	return nil
}

func (s *activityServer) report(ctx context.Context, _ call, r *admin.ReportRequest) (any, error) {
	if err := checkListing(r.WatcherLimit, r.WatcherPrefix); err != nil {
		return nil, err
	}
	return s.askAll(ctx, &admin.OwnReportRequest{Report: r}), nil
}

func (s *activityServer) askAll(ctx context.Context, r *admin.OwnReportRequest) *admin.ReportResponse {
	own, all := s.own(r), new(admin.ReportResponse)
	if s.others != nil {
		all = s.others(ctx, r)
	}
	all.Members = append(all.Members, own)
	slices.SortFunc(all.Members, func(a, b *admin.MemberActivity) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// OwnActivity serves a request that another member has sent with [Config.OtherActivity].
func (s *Server) OwnActivity(r *admin.OwnReportRequest) *admin.MemberActivity {
	return s.services.activity.own(r)
}

func (s *activityServer) own(r *admin.OwnReportRequest) *admin.MemberActivity {
	now := time.Now()
	member, _ := s.machine.Member(s.memberID) // it has no name before it is registered
	own := &admin.MemberActivity{Id: s.memberID, Name: member.Name, Time: timestamppb.New(now)}
	if r.Report.GetCounters() {
		watchers := map[activity.Client]int64{}
		for client, group := range s.watches.groups {
			watchers[client] += int64(group.Len())
		}
		s.tracker.Report(own, now, watchers, s.connections())
		s.markWildcards(own.Clients)
	}
	if limit := r.Report.GetWatcherLimit(); limit > 0 {
		own.Watchers, own.WatcherCount = s.watchers(r.Report.WatcherPrefix, int(limit))
	}
	for _, id := range r.Leases {
		if l := s.ownLease(id, now); l.Owner != nil || l.Remaining != nil {
			own.Leases = append(own.Leases, l)
		}
	}
	return own
}

// connections counts the open connections of each client.
func (s *activityServer) connections() map[activity.Client]int64 {
	counts := map[activity.Client]int64{}
	for p := range s.peers {
		counts[activity.Client{User: p.Identity.Name, Issuer: p.Identity.Issuer, Address: p.Host}]++
	}
	return counts
}

// markWildcards marks the clients that have a connection whose user a wildcard has named.
func (s *activityServer) markWildcards(clients []*admin.ClientActivity) {
	named := map[[3]string]bool{}
	key := func(r *admin.Requester) [3]string { return [3]string{r.GetUser(), r.GetIssuer(), r.GetAddress()} }
	for p := range s.peers {
		if p.Identity.Wildcard {
			named[key(activity.Client{User: p.Identity.Name, Issuer: p.Identity.Issuer, Address: p.Host}.Proto())] = true
		}
	}
	for _, c := range clients {
		c.Wildcard = named[key(c.Client)]
	}
}

func (s *activityServer) ownLease(id int64, now time.Time) *admin.LeaseActivity {
	l := &admin.LeaseActivity{Id: id}
	if owner, at, known := s.tracker.Owners.Of(id); known {
		l.Owner, l.Idle = owner.Proto(), durationpb.New(now.Sub(at))
	}
	if s.remaining != nil {
		if left, known := s.remaining(id); known {
			l.Remaining = durationpb.New(left)
		}
	}
	return l
}

// watchers returns those with the most lag, and the number of all with the prefix.
func (s *activityServer) watchers(prefix []byte, limit int) (listed []*admin.Watcher, count int64) {
	type found struct {
		watch.Position
		client activity.Client
	}
	var kept []found
	trim := func() {
		slices.SortFunc(kept, func(a, b found) int { return cmp.Or(cmp.Compare(b.Lag, a.Lag), bytes.Compare(a.Keys.Key, b.Keys.Key)) })
		kept = kept[:min(limit, len(kept))]
	}
	for client, group := range s.watches.groups {
		for _, p := range group.Positions() {
			if !bytes.HasPrefix(p.Keys.Key, prefix) {
				continue
			}
			count++
			kept = append(kept, found{p, client})
			if len(kept) >= 2*limit {
				trim()
			}
		}
	}
	trim()
	for _, w := range kept {
		listed = append(listed, &admin.Watcher{
			Client: w.client.Proto(), Key: activity.Truncate(w.Keys.Key), RangeEnd: activity.Truncate(w.Keys.End), StartRevision: w.Start, Lag: w.Lag,
		})
	}
	return listed, count
}
