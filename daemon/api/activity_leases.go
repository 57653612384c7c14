// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

const (
	listedLeaseKeys = 3
	// A response lists at most listedWaiters waiters for each lock, and allListedWaiters in total.
	listedWaiters, allListedWaiters = 100, 10_000

	// These estimate the memory of a lease or a contender in a response, and of one that
	// is only sorted.
	detailBytes, sortedBytes = 512, 64
)

func (s *activityServer) leases(ctx context.Context, c call, r *admin.LeasesRequest) (any, error) {
	if err := checkListing(r.Limit, nil); err != nil {
		return nil, err
	}
	response, err := readAsAdmin(ctx, s, c, r, s.leasePage)
	if err != nil {
		return nil, err
	}
	response.Missing = s.completeLeases(ctx, response.Leases)
	return response, nil
}

// readAsAdmin admits a linearizable read by an administrator. list calls reserve for each item
// that it visits, and may be called again. The read is over before other members are
// asked, so that one which is down holds up no other reads.
func readAsAdmin[R, M proto.Message](ctx context.Context, s *activityServer, c call, r R, list func(r R, reserve func(bytes int) error) (M, error)) (response M, _ error) {
	if err := s.syncData(ctx, c.start); err != nil {
		return response, err
	}
	if _, err := c.requireAdmin(ctx); err != nil { // the rules may have changed
		return response, err
	}
	const itemsPerStep, bytesPerStep = 256, 64 << 10
	response, reserved, err := admission.ReadResponse(ctx, s.admission, &c.Caller, func(step func(int) error) (M, int, error) {
		var items, unreserved int
		response, err := list(r, func(bytes int) error {
			items, unreserved = items+1, unreserved+bytes
			if items < itemsPerStep && unreserved < bytesPerStep {
				return nil
			}
			bytes, items, unreserved = unreserved, 0, 0
			return step(bytes)
		})
		return response, proto.Size(response), err
	})
	reserved.Adjust(nil)
	return response, err
}

// leaseOrder has the sorted IDs of the leases at a log index. It is immutable.
type leaseOrder struct {
	index uint64
	ids   []int64
}

// orderLeases sorts the leases once for all pages of a list.
func (s *activityServer) orderLeases(r *admin.LeasesRequest, reserve func(int) error) (*leaseOrder, error) {
	if order := s.leaseOrder.Load(); order != nil && r.Index != 0 && order.index >= r.Index {
		return order, nil
	}
	if err := reserve(s.machine.Leases().Len() * sortedBytes); err != nil {
		return nil, err
	}
	order := &leaseOrder{index: s.machine.AppliedIndex()}
	for _, l := range s.machine.Leases().All() {
		order.ids = append(order.ids, l.ID)
	}
	if len(order.ids) > int(r.Limit) {
		s.leaseOrder.Store(order)
	}
	return order, nil
}

func (s *activityServer) leasePage(r *admin.LeasesRequest, reserve func(int) error) (*admin.LeasesResponse, error) {
	order, err := s.orderLeases(r, reserve)
	if err != nil {
		return nil, err
	}
	response := &admin.LeasesResponse{Count: int64(len(order.ids)), Index: order.index}
	first := sort.Search(len(order.ids), func(i int) bool { return r.After == 0 || order.ids[i] > r.After })
	for _, id := range order.ids[first:] {
		l, live := s.machine.Leases().Lookup(id)
		if !live {
			continue
		}
		response.More = len(response.Leases) == int(r.Limit)
		if response.More {
			break
		}
		detail := leaseDetail(id, l)
		err := lease.ScanKeys(state.LeaseReader(s.machine.Store()), l.ID, func(_ int64, key []byte) error {
			detail.KeyCount++
			if detail.KeyCount > listedLeaseKeys {
				return reserve(0)
			}
			key = activity.Truncate(key)
			detail.Keys = append(detail.Keys, key)
			return reserve(len(key))
		})
		if err = cmp.Or(err, reserve(detailBytes)); err != nil {
			return nil, err
		}
		response.Leases = append(response.Leases, detail)
	}
	return response, nil
}

// leaseDetail returns what the state has of a lease. l is zero if the lease does not exist.
func leaseDetail(id int64, l lease.Lease) *admin.LeaseDetail {
	detail := &admin.LeaseDetail{Id: id, Ttl: l.TTL}
	if l.Owner != "" {
		detail.Owner = activity.Client{User: l.Owner}.Proto()
	}
	return detail
}

// completeLeases adds what only the members' memory has: the remaining times, and the
// owners that were seen last.
func (s *activityServer) completeLeases(ctx context.Context, leases []*admin.LeaseDetail) []*admin.MissingMember {
	if len(leases) == 0 {
		return nil
	}
	r := new(admin.OwnReportRequest)
	for _, l := range leases {
		r.Leases = append(r.Leases, l.Id)
	}
	all := s.askAll(ctx, r)
	latest, remaining := map[int64]*admin.LeaseActivity{}, map[int64]*durationpb.Duration{}
	members := map[int64]string{}
	for _, m := range all.Members {
		for _, l := range m.Leases {
			if known := latest[l.Id]; l.Owner != nil && (known == nil || l.Idle.AsDuration() < known.Idle.AsDuration()) {
				latest[l.Id], members[l.Id] = l, m.Name
			}
			// The highest value wins, because a deposed leader reports less remaining time.
			if l.Remaining != nil && l.Remaining.AsDuration() >= remaining[l.Id].AsDuration() {
				remaining[l.Id] = l.Remaining
			}
		}
	}
	for _, l := range leases {
		l.Remaining = remaining[l.Id]
		if last := latest[l.Id].GetOwner(); last != nil && (l.Owner == nil || l.Owner.User == last.User) {
			l.Owner, l.Member = last, members[l.Id] // another user's renewal does not hide the stored owner
		}
	}
	return all.Missing
}

func (s *activityServer) locks(ctx context.Context, c call, r *admin.LocksRequest) (any, error) {
	if err := checkListing(r.Limit, r.Prefix); err != nil {
		return nil, err
	}
	response, err := readAsAdmin(ctx, s, c, r, s.findLocks)
	if err != nil {
		return nil, err
	}
	var leases []*admin.LeaseDetail
	for _, queue := range response.Locks {
		for _, contender := range queue.Contenders {
			leases = append(leases, contender.Lease)
		}
	}
	response.Missing = s.completeLeases(ctx, leases)
	return response, nil
}

// findQueues returns the leases, by name, of the queues that have a key with the prefix.
func findQueues(leases lease.Reader, prefix []byte, reserve func(int) error) (map[string][]int64, error) {
	queues := map[string][]int64{}
	// The prefix may end within the LEASE of one queue, which lists pad with zeros.
	slash := bytes.LastIndexByte(prefix, '/')
	var partial []int64
	var matched bool
	err := lease.ScanKeys(leases, 0, func(id int64, key []byte) error {
		var suffix [18]byte
		name, queued := bytes.CutSuffix(key, appendContender(suffix[:0], id))
		switch {
		case queued && bytes.HasPrefix(name, prefix):
			queues[string(name)] = append(queues[string(name)], id)
		case queued && len(name) == slash && bytes.HasPrefix(prefix, name):
			partial = append(partial, id)
			matched = matched || bytes.HasPrefix(key, prefix) || fmt.Sprintf("%016x", id) == string(prefix[slash+1:])
		default:
			return reserve(0)
		}
		return reserve(sortedBytes + len(name))
	})
	if matched {
		queues[string(prefix[:slash])] = partial
	}
	return queues, err
}

func (s *activityServer) findLocks(r *admin.LocksRequest, reserve func(int) error) (_ *admin.LocksResponse, err error) {
	view, err := s.machine.View()
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, view.Close()) }()
	queues, err := findQueues(view.LeaseReader(), r.Prefix, reserve)
	if err != nil {
		return nil, err
	}
	response, room := &admin.LocksResponse{Count: int64(len(queues))}, allListedWaiters
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		if len(response.Locks) == int(r.Limit) {
			break
		}
		queue, err := s.readQueue(view.View, name, queues[name], reserve)
		if err != nil {
			return nil, err
		}
		if len(queue) == 0 {
			response.Count--
			continue
		}
		key, blocker, err := s.findBlocker(view.View, name, queue[0].CreateRevision, reserve)
		if err != nil {
			return nil, err
		}
		if blocker != nil {
			queue = slices.Insert(queue, 0, blocker)
		}
		waiters := min(len(queue)-1, listedWaiters, room)
		room -= waiters
		listed := slices.Clone(queue[:1+waiters])
		acquired := listed[0].CreateRevision
		if blocker == nil {
			acquired, err = findAcquisition(view.View, name, acquired, reserve)
			if err != nil {
				return nil, err
			}
		}
		if err := s.addOrigins(listed, acquired); err != nil {
			return nil, err
		}
		response.Locks = append(response.Locks, &admin.LockQueue{Name: activity.Truncate([]byte(name)), Contenders: listed, Waiters: int64(len(queue) - 1), Blocker: key})
	}
	return response, nil
}

// appendContender turns the name of a lock into the key of a lease in its queue.
func appendContender(name []byte, lease int64) []byte {
	return strconv.AppendInt(append(name, '/'), lease, 16)
}

// readQueue returns the contenders that still exist, the oldest first.
func (s *activityServer) readQueue(view *kv.View, name string, leases []int64, reserve func(int) error) (queue []*admin.Contender, _ error) {
	for _, id := range leases {
		found, err := view.Range(kv.Range{Key: appendContender([]byte(name), id)}, kv.ReadOptions{})
		if err = cmp.Or(err, reserve(detailBytes)); err != nil {
			return nil, err
		}
		if len(found.Records) == 1 {
			l, _ := s.machine.Leases().Lookup(id) // it may have expired since the view
			record := found.Records[0]
			queue = append(queue, &admin.Contender{
				Lease: leaseDetail(id, l), Value: activity.Truncate(record.Value()), CreateRevision: record.CreateRevision(),
			})
		}
	}
	slices.SortFunc(queue, func(a, b *admin.Contender) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
	return queue, nil
}

// findBlocker returns the oldest key under NAME/ that was created before a revision, or nil.
// Contenders wait for all such keys, including plain ones and those of nested locks.
func (s *activityServer) findBlocker(view *kv.View, name string, before int64, reserve func(int) error) (key []byte, blocker *admin.Contender, _ error) {
	var id int64
	err := view.Visit(kv.Range{Key: []byte(name + "/"), End: prefixEnd(name + "/")}, 0, func(v kv.Visited) error {
		if !v.Exists {
			return reserve(0)
		}
		record, _, err := v.Head()
		if err == nil && record.CreateRevision() < before {
			key, id, before = activity.Truncate(v.Key), record.Lease(), record.CreateRevision()
		}
		return cmp.Or(err, reserve(0))
	})
	if err != nil || key == nil {
		return nil, nil, err
	}
	l, _ := s.machine.Leases().Lookup(id) // a plain key has none
	return key, &admin.Contender{Lease: leaseDetail(id, l), CreateRevision: before}, reserve(detailBytes)
}

// findAcquisition returns the revision since which the key that was created at a revision holds
// a lock: that which deleted the last older key under NAME/. If that is compacted or there was
// no such key, it returns created.
func findAcquisition(view *kv.View, name string, created int64, reserve func(int) error) (int64, error) {
	acquired, from := created, max(created, view.Compacted())
	older, err := view.Range(kv.Range{Key: []byte(name + "/"), End: prefixEnd(name + "/")}, kv.ReadOptions{
		Revision: from, KeysOnly: true, MaxCreate: created - 1, Reserve: reserve,
		SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_DESCEND, // the newest usually leaves last
	})
	if err != nil {
		return 0, err
	}
	for _, record := range older.Records {
		isGone := func(revision int64) bool {
			found, failed := view.Range(kv.Range{Key: record.Key()}, kv.ReadOptions{Revision: revision, KeysOnly: true})
			err = cmp.Or(err, failed, reserve(0))
			return err != nil || len(found.Records) == 0 || found.Records[0].CreateRevision() >= created
		}
		if !isGone(from) {
			from += int64(sort.Search(int(view.Revision()-from), func(i int) bool { return isGone(from + int64(i)) }))
			acquired = from
		}
	}
	return acquired, err
}

// addOrigins adds the age of each contender, and who created its key in case its lease has no
// known owner. The age of the first counts from the revision acquired, so it excludes its wait.
func (s *activityServer) addOrigins(queue []*admin.Contender, acquired int64) error {
	now := time.Now()
	origins := s.machine.Origins(now)
	first, firstTime, err := s.machine.FirstTimed()
	if err != nil || first == 0 {
		return err
	}
	for i, c := range queue {
		if c.CreateRevision >= first {
			origin, err := origins.Of(c.CreateRevision)
			if err != nil {
				return err
			}
			if owner := c.Lease.Owner; origin.User != "" && (owner == nil || owner.User == origin.User) { // it adds the issuer
				c.Lease.Owner = activity.Client{User: origin.User, Issuer: origin.Issuer}.Proto()
			}
		}
		since := c.CreateRevision
		if i == 0 {
			since = acquired
		}
		if since < first {
			c.Age, c.Older = durationpb.New(max(0, now.Sub(firstTime))), true
			continue
		}
		origin, err := origins.Of(since)
		if err != nil {
			return err
		}
		if !origin.Time.IsZero() {
			c.Age = durationpb.New(max(0, now.Sub(origin.Time)))
		}
	}
	return nil
}
