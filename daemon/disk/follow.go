// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/state"
)

// A cluster that follows another one admits the source's changes like the requests of its own
// clients. It cannot skip a revision, so the first refusal pauses the follower. The member
// remembers the refusal for its status, because the disk need not show the cause: the part of a
// snapshot that did not fit is deleted at once.

// followRefusal is why a follower has paused.
type followRefusal struct {
	cause    string
	revision int64 // of the store
	at       time.Time
}

// AdmitReplay decides whether a command of a follower fits. If so, the caller calls done after
// the proposal. Otherwise the error has the reason [reason.SiteFull].
func (g *Guard) AdmitReplay(ctx context.Context, command []byte) (done func(), err error) {
	growth, deletes := g.Machine.ReplayCost(command)
	deleted, ok := g.deletes.Reserve(deletes)
	if !ok {
		return nil, g.refuseFollower("the disks have no space for the source's next deletes, which write up to " +
			humanize.Bytes(uint64(deletes)) + " before they free any")
	}
	if _, cause := g.admitGrowth(ctx, growth); cause != "" {
		deleted(false)
		return nil, g.refuseFollower(cause)
	}
	return func() { deleted(true) }, nil
}

// AdmitGap decides whether changes of so many bytes fit as a whole, and fails like AdmitReplay if
// not. It reserves nothing, so their commands may still be refused.
func (g *Guard) AdmitGap(ctx context.Context, bytes int) error {
	release, cause := g.admitGrowth(ctx, bytes)
	if cause != "" {
		return g.refuseFollower(cause)
	}
	if release != nil {
		release()
	}
	return g.AdmitSnapshot(bytes)
}

// admitGrowth is AdmitWrite with the cause of a refusal, or "".
func (g *Guard) admitGrowth(ctx context.Context, bytes int) (release func(), cause string) {
	if bytes == 0 {
		return nil, ""
	}
	if cause := g.whyNoGrowth(); cause != "" {
		return nil, cause
	}
	release, ok := g.AdmitWrite(ctx, bytes)
	if !ok {
		return nil, cmp.Or(g.whyNoGrowth(), "the source's next changes would exceed quota-backend-bytes")
	}
	return release, ""
}

// whyNoGrowth returns why this member refuses writes of any size, or "".
func (g *Guard) whyNoGrowth() string {
	noSpace := func(a state.Alarm) bool { return a.Type == pb.AlarmType_NOSPACE }
	switch short := g.disks.blocking(); {
	case !g.reserve.Enough():
		return "the free disk space of " + g.reserve.path + " is below reserve-bytes"
	case !g.HasSpace():
		return g.reserve.path + " has no space for a Pebble compaction"
	case len(short) > 0:
		return fmt.Sprintf("the disks of the members %s are short of space", hexid.Each(hexid.Padded, short))
	case slices.ContainsFunc(g.Machine.Alarms(), noSpace):
		return "the NOSPACE alarm is raised: see quota-backend-bytes"
	}
	return ""
}

// AdmitSnapshot decides whether the next part of the source's snapshot fits above the reserve,
// and fails like AdmitReplay if not.
func (g *Guard) AdmitSnapshot(bytes int) error {
	free, err := g.reserve.FreeAboveReserve()
	if err != nil || free >= int64(bytes) {
		return err
	}
	return g.refuseFollower(g.reserve.path + " has no space for the source's snapshot above reserve-bytes")
}

// Room returns the free space above the reserve, or zero while this member refuses growth.
func (g *Guard) Room() int64 {
	free, err := g.reserve.FreeAboveReserve()
	if err != nil || g.whyNoGrowth() != "" { // WatchDisks reports the error
		return 0
	}
	return max(free, 0)
}

func (g *Guard) refuseFollower(cause string) error {
	g.followRefusal.Store(&followRefusal{cause: cause, revision: g.Store.Revision(), at: time.Now()})
	return reason.Status(codes.ResourceExhausted, reason.New(reason.SiteFull, cause))
}

// FollowNotices reports the last refusal of a follower, until the cluster gets further.
func (g *Guard) FollowNotices() []*admin.Notice {
	r := g.followRefusal.Load()
	if r == nil || g.Machine.Source() == 0 || g.Store.Revision() > r.revision {
		return nil
	}
	now := time.Now()
	if lag, known := g.Machine.FollowLag(now); known && lag < now.Sub(r.at) { // it has caught up since
		return nil
	}
	return []*admin.Notice{health.FollowPaused.Finding(r.revision, r.cause)}
}
