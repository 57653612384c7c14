// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/internal/backup/s3"
)

// Every restore and recovery leaves the history of a former cluster in the target, which ends
// before this cluster's first backup there. A history that ends later has a foreign writer,
// such as a drill with production's settings, or a former cluster that still runs. So has a
// chain of this cluster's ID with a higher number than its own: a copy of its disks began it.
//
// The names alone decide, so all members agree, also after a restart. The price is trust in the
// writers' clocks: an error that exceeds the downtime of a restore makes a former cluster look
// foreign. Nothing but a warning depends on it: no member deletes another history, foreign or not.

const (
	surveyBucketInterval = 5 * time.Minute // each request costs money
	// foreignWarning is how long the status reports a foreign writer after its last write.
	foreignWarning = 24 * time.Hour
)

// history is a chain that this cluster does not write, or the snapshots of another cluster.
type history struct {
	name    string // of the chain, or of the newest snapshot
	cluster uint64
	end     chain.Moment // zero if it is empty or was never read
	foreign bool
	failure string // of the last listing

	tip string    // the names of later objects sort after it
	due time.Time // when to list it again
}

// survey is what one target has besides this cluster's backups. It never changes.
type survey struct {
	begun     time.Time          // of this cluster's first known backup there; zero: none yet
	histories map[string]history // by name
}

// surveys has the last survey of each target.
type surveys struct {
	mu sync.Mutex
	of map[string]survey
}

func (s *surveys) get(target string) survey {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.of[target]
}

func (s *surveys) set(target string, found survey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of == nil {
		s.of = map[string]survey{}
	}
	s.of[target] = found
}

// targets returns the directories and buckets that a member writes to.
func targets(c *settings.Config) []string {
	distinct := slices.Compact([]string{c.ContinuousBackupTo, c.BackupTo})
	return slices.DeleteFunc(distinct, func(to string) bool { return to == "" })
}

// FindAny returns a target of the settings that has a backup of any cluster, or "".
func FindAny(ctx context.Context, c *settings.Config) (string, error) {
	for _, target := range targets(c) {
		store, err := OpenObjects(c, target)
		if err == nil && !s3.IsURL(target) { // a missing directory is empty, but a missing parent suggests a missing disk
			if _, err = os.Stat(filepath.Dir(filepath.Clean(target))); errors.Is(err, fs.ErrNotExist) {
				err = fmt.Errorf("%w; mount its disk, or create that directory", err)
			}
		}
		if err != nil {
			return "", fmt.Errorf("open %s: %w", target, err)
		}
		chains, snapshots, err := listTarget(ctx, store)
		if err != nil {
			return "", fmt.Errorf("list %s: %w", target, err)
		}
		if len(chains)+len(snapshots) > 0 {
			return target, nil
		}
	}
	return "", nil
}

// RunSurveys looks for foreign writers, so that Status need not wait for a target.
func (s *Service) RunSurveys(ctx context.Context) error {
	names := []string{
		"backup-to", "continuous-backup-to",
		"backup-s3-endpoint", "backup-s3-region", "backup-s3-addressing", "backup-s3-ca-file", "backup-s3-credentials",
	}
	return s.settings.Run(ctx, names, func(ctx context.Context, c *settings.Config) error {
		var running sync.WaitGroup
		for _, target := range targets(c) {
			running.Go(func() { s.keepSurveying(ctx, c, target) })
		}
		running.Wait()
		return nil
	})
}

func (s *Service) keepSurveying(ctx context.Context, c *settings.Config, target string) {
	interval := directoryPoll
	if s3.IsURL(target) {
		interval = surveyBucketInterval
	}
	var store objects.Store
	for ctx.Err() == nil {
		var err error
		if store == nil { // the file of certificates may come later
			store, err = OpenObjects(c, target)
		}
		if err == nil {
			err = s.survey(ctx, store, target, false)
		}
		if err != nil { // the backups report a target that fails
			s.log.Debug("cannot look for other clusters' backups", "to", target, "cause", err)
		}
		_ = backoff.Sleep(ctx, interval) // the loop checks ctx
	}
}

// survey lists the histories that are due, or all. If two run at once, the next one corrects
// an outdated result.
func (s *Service) survey(ctx context.Context, store objects.Store, target string, all bool) error {
	own := chain.ID{Cluster: s.ClusterID}
	if status := s.ChainStatus(); status.To == target {
		own.Number = status.Chain.Number
	}
	found, err := s.surveys.get(target).next(ctx, store, own, time.Now(), all)
	if err == nil {
		s.surveys.set(target, found)
	}
	return err
}

// next takes one listing of the target, and one of the end of each history that is due. The
// number of own is 0 if it is not known.
func (last survey) next(
	ctx context.Context, store objects.Store, own chain.ID, now time.Time, all bool,
) (survey, error) {
	chains, snapshots, err := listTarget(ctx, store)
	if err != nil {
		return survey{}, err
	}
	found := survey{begun: last.begun, histories: snapshotHistories(snapshots, own.Cluster)}
	for _, id := range chains {
		isLater := own.Number != 0 && id.Number > own.Number
		if id.Cluster == own.Cluster && !isLater {
			continue
		}
		h := last.histories[id.String()]
		if all || !now.Before(h.due) {
			h = h.next(ctx, store, id, now)
		}
		found.histories[h.name] = h
	}
	if found.begun.IsZero() && len(found.histories) > 0 {
		found.begun, err = firstBackup(ctx, store, own.Cluster, chains, snapshots)
		if err != nil {
			return survey{}, err
		}
	}
	for name, h := range found.histories {
		h.foreign = h.hasForeignWriter(own.Cluster, found.begun)
		found.histories[name] = h
	}
	return found, ctx.Err()
}

// hasForeignWriter applies the rule at the top of this file. begun is the time of the first backup
// of the cluster own, or zero.
func (h history) hasForeignWriter(own uint64, begun time.Time) bool {
	if h.end.Time.IsZero() {
		return false
	}
	isLaterChainOfOwn := h.cluster == own // the survey omits the cluster's present and earlier chains
	ranBesideOwn := !begun.IsZero() && h.end.Time.After(begun)
	return isLaterChainOfOwn || ranBesideOwn
}

// next lists what was added to a chain. The longer one has been idle, the later it is due again.
// One that is reported already can wait, too.
func (h history) next(ctx context.Context, store objects.Store, id chain.ID, now time.Time) history {
	h.name, h.cluster, h.failure = id.String(), id.Cluster, ""
	c, err := chain.Open(ctx, namesAfter{store, h.tip}, id)
	if err != nil {
		h.failure = err.Error()
		return h
	}
	if tip := c.Tip(); tip != nil {
		h.end, h.tip = tip.Moment, tip.To.String()
	}
	switch {
	case h.foreign:
		h.due = now.Add(relistInterval)
	case h.tip != "":
		h.due = now.Add(min(now.Sub(h.end.Time), relistInterval))
	}
	return h
}

// namesAfter hides the earlier objects of a chain, which take 60 requests for each week.
type namesAfter struct {
	objects.Store
	name string
}

func (s namesAfter) List(ctx context.Context, dir, after string) ([]objects.Info, error) {
	return s.Store.List(ctx, dir, max(after, s.name))
}

// listTarget returns the chains and snapshots of all clusters.
func listTarget(ctx context.Context, store objects.Store) (chains []chain.ID, snapshots []archive.Backup, err error) {
	listed, err := store.List(ctx, "", "")
	for _, each := range listed {
		if id, ok := chain.ParseID(strings.TrimSuffix(each.Name, "/")); ok {
			chains = append(chains, id)
		} else if b, ok := archive.ParseName(each.Name); ok {
			snapshots = append(snapshots, b)
		}
	}
	return chains, snapshots, err
}

// snapshotHistories returns the newest snapshot of each other cluster.
func snapshotHistories(snapshots []archive.Backup, own uint64) map[string]history {
	newest := map[uint64]archive.Backup{}
	for _, b := range snapshots {
		if b.Cluster != own && b.Time.After(newest[b.Cluster].Time) {
			newest[b.Cluster] = b
		}
	}
	found := map[string]history{}
	for _, b := range newest {
		end := chain.Moment{Revision: b.Revision, Time: b.Time}
		found[b.Name()] = history{name: b.Name(), cluster: b.Cluster, end: end}
	}
	return found
}

// firstBackup returns the time of a cluster's oldest backup, or zero.
func firstBackup(
	ctx context.Context, store objects.Store, cluster uint64, chains []chain.ID, snapshots []archive.Backup,
) (time.Time, error) {
	var times []time.Time
	for _, b := range snapshots {
		if b.Cluster == cluster {
			times = append(times, b.Time.Add(time.Second)) // rounded up, as in a chain
		}
	}
	for _, id := range chains {
		if id.Cluster != cluster {
			continue
		}
		c, err := chain.Open(ctx, store, id)
		if err != nil {
			return time.Time{}, err
		}
		for _, r := range c.Ranges() {
			times = append(times, r.First.Time)
		}
	}
	if len(times) == 0 {
		return time.Time{}, nil
	}
	return slices.MinFunc(times, time.Time.Compare), nil
}

// otherHistories returns what the last surveys have found, the oldest first.
func (s *surveys) otherHistories(targets []string) (found []*admin.OtherHistory) {
	for _, target := range targets {
		for _, h := range s.get(target).histories {
			other := &admin.OtherHistory{
				To:           target,
				Name:         h.name,
				ClusterId:    h.cluster,
				LastRevision: h.end.Revision,
				Foreign:      h.foreign,
				Failure:      h.failure,
			}
			if !h.end.Time.IsZero() {
				other.LastTime = timestamppb.New(h.end.Time)
			}
			if other.LastTime != nil || h.failure != "" {
				found = append(found, other)
			}
		}
	}
	slices.SortFunc(found, func(a, b *admin.OtherHistory) int {
		byTime := a.LastTime.AsTime().Compare(b.LastTime.AsTime())
		return cmp.Or(byTime, cmp.Compare(a.Name, b.Name), cmp.Compare(a.To, b.To))
	})
	return found
}

// foreignWriters returns the histories that the status warns of.
func (s *surveys) foreignWriters(targets []string, now time.Time) []*admin.OtherHistory {
	return slices.DeleteFunc(s.otherHistories(targets), func(h *admin.OtherHistory) bool {
		return !h.Foreign || now.Sub(h.LastTime.AsTime()) > foreignWarning
	})
}
