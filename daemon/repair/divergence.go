// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// A [DivergenceChecker] is etcd's periodic check with --corrupt-check-time. All
// members apply the same log, so their data must be equal. A broken disk or a
// bug can make one differ, and nobody would notice. The leader therefore has all
// members hash their data, slice by slice, and compares the hashes. If the same
// members differ twice in a row, it raises the CORRUPT alarm, and all writes are
// refused until an administrator disarms it.
//
// A comparison is complete if every member has hashed every slice. Only a
// complete one counts in the metrics. The slices cover the keys, but not users,
// roles and limits.
//
// Package kv computes the hashes, and package raft carries the requests.

const (
	// hashCPUShare is the share of one core that a member spends on hashing.
	hashCPUShare = 0.05
	// hashTimeout bounds a request for one hash, with the member's wait for the
	// revision.
	hashTimeout = 30 * time.Second
	// unchangedHashInterval is the least time between two comparisons of data that
	// no write has changed. The alert CleatCorruptionCheckStale allows for it.
	unchangedHashInterval = 4 * time.Hour
)

// DivergenceChecker is a member's part in the check. It is safe for concurrent use.
type DivergenceChecker struct {
	cluster.View
	settings  *settings.Live
	sliceCost int64
	log       *slog.Logger

	checks   prometheus.Counter
	seconds  prometheus.Counter
	diverged prometheus.Gauge

	compared atomic.Pointer[time.Time] // see age
	included atomic.Bool               // see Included
}

// NewDivergenceChecker returns a checker that hashes slices of sliceCost; zero means DefaultSliceCost.
func NewDivergenceChecker(
	v cluster.View, s *settings.Live, sliceCost int64, r prometheus.Registerer, log *slog.Logger,
) *DivergenceChecker {
	c := &DivergenceChecker{
		View: v, settings: s, sliceCost: cmp.Or(sliceCost, DefaultSliceCost), log: log,
		checks: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "cleat_hash_comparisons_total",
			Help: "Complete comparisons of the data of all members that this member has made as the leader.",
		}),
		seconds: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "cleat_hash_seconds_total", Help: "Time this member has spent on hashing its data for corruption checks.",
		}),
		diverged: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_divergent_members",
			Help: "Members whose data differed from the majority's in the last corruption check of this member.",
		}),
	}
	c.SetCompared(time.Now())
	r.MustRegister(c.checks, c.seconds, c.diverged)
	return c
}

// age returns the time since the last complete comparison, by any leader. It is
// at most the time since this member started, or since no comparison was due.
func (c *DivergenceChecker) age() time.Duration { return time.Since(*c.compared.Load()) }

// SetCompared sets the time of the last complete comparison.
func (c *DivergenceChecker) SetCompared(at time.Time) { c.compared.Store(&at) }

// Included reports whether a complete comparison has included this member since its start.
// A difference has raised its alarm by then.
func (c *DivergenceChecker) Included() bool { return c.included.Load() }

// Age is the age to export: zero while no comparison is due.
func (c *DivergenceChecker) Age() time.Duration {
	if c.settings.Config().HashInterval == 0 || len(c.Node.Members()) < 2 {
		c.SetCompared(time.Now())
		return 0
	}
	return c.age()
}

// Run compares the members' data while this member leads.
func (c *DivergenceChecker) Run(ctx context.Context) error {
	return c.settings.Run(ctx, []string{"hash-interval"}, c.runPeriodically)
}

func (c *DivergenceChecker) runPeriodically(ctx context.Context, config *settings.Config) error {
	if config.HashInterval == 0 {
		return nil
	}
	var checked string // the state at the start of the last complete comparison
	for range backoff.Ticks(ctx, config.HashInterval) {
		members := c.MemberIDs()
		if len(members) < 2 {
			c.SetCompared(time.Now())
			continue
		}
		now := fmt.Sprint(c.Store.Revision(), c.Store.Compacted(), members)
		// An alarm freezes the revision, and administrators wait for comparisons then.
		if now == checked && c.age() < unchangedHashInterval && !cluster.IsCorrupt(c.Machine) {
			continue
		}
		checked = ""
		if c.NewComparison(members).Compare(ctx) {
			checked = now
		}
	}
	return nil
}

// Comparison is one round of the corruption check.
type Comparison struct {
	*DivergenceChecker
	members    []uint64 // those that have hashed everything so far
	Divergent  []uint64 // those that have differed twice in a row
	Incomplete bool     // a member was skipped, or a difference has raised no alarm
}

// NewComparison begins a round with these members.
func (c *DivergenceChecker) NewComparison(members []uint64) *Comparison {
	return &Comparison{DivergenceChecker: c, members: members}
}

// Compare compares the members' data. It returns true if all of them have the same.
func (c *Comparison) Compare(ctx context.Context) (equal bool) {
	c.CompareSlices(ctx, c.sliceCost)
	return c.Finish(ctx)
}

// Finish records the result of a complete comparison.
func (c *Comparison) Finish(ctx context.Context) (equal bool) {
	if c.Incomplete || len(c.members) < 2 || ctx.Err() != nil {
		return false
	}
	c.diverged.Set(float64(len(c.Divergent)))
	c.SetCompared(time.Now())
	c.included.Store(true)
	c.checks.Inc()
	c.announceCompletion(ctx)
	return len(c.Divergent) == 0
}

// Confirm compares the hashes that hash returns. If members differ, it calls hash
// again before it raises the alarm, because a false alarm would stop all writes.
func (c *Comparison) Confirm(ctx context.Context, hash func() map[uint64]uint32) {
	suspects := findDivergent(hash())
	if !slices.ContainsFunc(suspects, func(id uint64) bool { return !slices.Contains(c.Divergent, id) }) {
		return
	}
	c.log.Warn("data of members differs; checking again before raising an alarm",
		"members", hexid.Each(hexid.Padded, suspects))
	hashes := hash()
	wrong := findDivergent(hashes)
	if len(wrong) == 0 || ctx.Err() != nil {
		return
	}
	if !slices.Equal(wrong, suspects) {
		c.Incomplete = true // neither equal nor confirmed
		return
	}
	c.Divergent = slices.Compact(slices.Sorted(slices.Values(append(c.Divergent, wrong...))))
	c.diverged.Set(float64(len(c.Divergent)))
	if c.majorityIsSuspect(wrong) {
		c.log.Error("data corruption: an earlier CORRUPT alarm stands, "+
			"so the majority may have copied corrupt data; find out which data is right before you remove a member",
			"minority", hexid.Each(hexid.Padded, wrong), "hashes", formatHashes(hashes))
		wrong = []uint64{0}
	}
	c.raiseCorrupt(ctx, wrong, hashes)
}

// majorityIsSuspect reports whether an alarm stands that is not about one of the wrong
// members. The checkpoints of that member, which may be unknown or removed by now, may have
// made the majority, and left the others as the last intact copies.
func (c *DivergenceChecker) majorityIsSuspect(wrong []uint64) bool {
	return !slices.Contains(wrong, 0) && slices.ContainsFunc(c.Machine.Alarms(), func(a state.Alarm) bool {
		return a.Type == pb.AlarmType_CORRUPT && !slices.Contains(wrong, a.Member)
	})
}

// skip continues the comparison without the members that have failed.
func (c *Comparison) skip(ctx context.Context, failed map[uint64]error) {
	for id, err := range failed {
		c.members = slices.DeleteFunc(c.members, func(member uint64) bool { return member == id })
		if !slices.Contains(c.MemberIDs(), id) {
			continue // it was removed
		}
		c.Incomplete = true
		if ctx.Err() == nil && !errors.Is(err, raft.ErrUnreachable) {
			c.log.Info("member skipped in the corruption check", "member", hexid.Padded(id), "cause", err)
		}
	}
}

// raiseCorrupt raises the alarm for each wrong member. If it cannot, the comparison is incomplete:
// the successor of a repaired member takes a complete one without an alarm for proof that the
// cluster's data is intact, and deletes the old data.
func (c *Comparison) raiseCorrupt(ctx context.Context, wrong []uint64, hashes map[uint64]uint32) {
	for _, id := range wrong {
		alarm := state.Alarm{Type: pb.AlarmType_CORRUPT, Member: id}
		if slices.Contains(c.Machine.Alarms(), alarm) {
			continue
		}
		message := "data corruption: a member's data differs from the majority's; " +
			"writes are refused until you disarm the CORRUPT alarm; " +
			"first replace that member, keep its data directory, and wait for a comparison without a difference"
		if id == 0 {
			message = "data corruption: the members' data differs, and no reliable majority decides; " +
				"writes are refused until you disarm the CORRUPT alarm"
		}
		c.log.Error(message, "member", hexid.Padded(id), "hashes", formatHashes(hashes))
		_, err := cluster.Committed(c.Node.Propose(ctx, state.AlarmCommand(cluster.Root, alarm, true)))
		if err != nil && ctx.Err() == nil {
			c.Incomplete = true
			c.log.Error("cannot raise the CORRUPT alarm; retrying at the next check", "member", hexid.Padded(id), "cause", err)
		}
	}
}

func formatHashes(hashes map[uint64]uint32) []string {
	var out []string
	for _, id := range slices.Sorted(maps.Keys(hashes)) {
		out = append(out, fmt.Sprintf("%s=%08x", hexid.Padded(id), hashes[id]))
	}
	return out
}

// askMembers calls ask for all members concurrently.
func askMembers[T any](
	members []uint64, ask func(member uint64) (T, error),
) (results map[uint64]T, failed map[uint64]error) {
	results, failed = make(map[uint64]T), make(map[uint64]error)
	var mu sync.Mutex // guards results and failed
	var asking sync.WaitGroup
	for _, member := range members {
		asking.Go(func() {
			result, err := ask(member)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[member] = err
				return
			}
			results[member] = result
		})
	}
	asking.Wait()
	return results, failed
}

// requestHash sends a request to a member's Handle. An empty response stands
// for kv.ErrCompacted.
func (c *DivergenceChecker) requestHash(ctx context.Context, member uint64, request []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, hashTimeout)
	defer cancel()
	response, err := c.Node.Request(ctx, member, append([]byte{cluster.RequestHash}, request...))
	if err == nil && len(response) == 0 {
		return nil, kv.ErrCompacted
	}
	return response, err
}

// throttleHashing sleeps long enough that hashing for took stays within hashCPUShare.
func throttleHashing(ctx context.Context, took time.Duration) error {
	return backoff.Sleep(ctx, time.Duration(float64(took)*(1-hashCPUShare)/hashCPUShare))
}

// findDivergent returns the members whose hash differs from the majority's.
// Without a majority it returns 0, which stands for an unknown member.
func findDivergent(hashes map[uint64]uint32) []uint64 {
	groups := make(map[uint32][]uint64) // members by hash
	for _, id := range slices.Sorted(maps.Keys(hashes)) {
		groups[hashes[id]] = append(groups[hashes[id]], id)
	}
	if len(groups) < 2 {
		return nil
	}
	return slices.Sorted(slices.Values(minority(groups)))
}

func minority(groups map[uint32][]uint64) []uint64 {
	total, majority := 0, []uint64(nil)
	for _, ids := range groups {
		total += len(ids)
		if len(ids) > len(majority) {
			majority = ids
		}
	}
	if 2*len(majority) <= total {
		return []uint64{0}
	}
	var rest []uint64
	for _, ids := range groups {
		if ids[0] != majority[0] {
			rest = append(rest, ids...)
		}
	}
	return rest
}
