// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

const (
	ruleBackup       = "a backup is a state that the cluster had"
	ruleServed       = "a backup has what its member had served"
	rulePruned       = "the best backup is never deleted"
	ruleMinority     = "a member without a quorum deletes no backup, and saves only a higher revision"
	ruleOtherHistory = "a backup is marked as diverged if the cluster has lost its writes"

	statePruned         = "a backup replaces an older one"
	stateClockedBackup  = "a backup is dated before an older one"
	stateMinorityBackup = "a member without a quorum saves a backup"
	stateOtherHistory   = "a backup is marked as diverged"
)

var backupFaults = []*kind{backupFault, recoveryFault}

var backupStates = []string{statePruned, stateClockedBackup, stateMinorityBackup, stateOtherHistory, stateUnfinished, stateUnchanged}

// A run with this kind also has scheduled backups, and so do most with disasters.
var backupFault = &kind{"backup", 0.8, saveBackup}

// backups is what the members of a run save. The model may lag behind a member, so most
// checks wait until the clients have finished.
type backups struct {
	every  time.Duration // zero: none are scheduled
	shared bool          // all members have the same directory
	files  int           // that the operator has named

	saved    []*snapshot
	listings map[string]map[string]*snapshot // by directory and name: the last listing
	deleted  []deletion
	lost     map[string]bool // by path: it has writes that its cluster has lost

	minority      []*machine // members that have no quorum
	minorityOf    uint64     // their cluster
	minoritySince time.Duration
}

// snapshot is a saved state.
type snapshot struct {
	workload.Snapshot
	path string

	// Of a backup in a directory:
	archive archive.Backup
	file    os.FileInfo
	listed  time.Duration // when it was first seen
}

// deletion is a backup that has vanished from its directory.
type deletion struct {
	gone *snapshot
	left []*snapshot
	at   time.Duration
}

func drawBackups(p *plan) *backups {
	d := newDice(p.seed, 70)
	b := &backups{shared: !d.oneIn(4), listings: map[string]map[string]*snapshot{}, lost: map[string]bool{}}
	switch {
	case p.focus.name == "disasters" && b.shared:
		b.every = 1500 * time.Millisecond
	case p.focus.name == "disasters":
		b.every = 3 * time.Second
	case slices.Contains(p.kinds, backupFault) || p.disasters != nil && !d.oneIn(4):
		b.every = d.duration(3*time.Second, 15*time.Second)
	}
	return b
}

// backupFolder lies on no machine's disk, as on a file server.
func (m *machine) backupDir() string {
	if m.cluster.backups.shared {
		return filepath.Join(host.Root, "backups")
	}
	return filepath.Join(host.Root, "backups-"+m.Name)
}

// scheduleBackups sets a shorter interval than the settings allow.
func (m *machine) scheduleBackups(c *settings.Config) {
	if every := m.cluster.backups.every; every > 0 && m.role != agent && !m.fleet.stray && !m.atSite {
		c.BackupTo, c.BackupEvery, c.BackupKeep = m.backupDir(), every, "1 hourly"
		c.BackupRecipients = m.cluster.backupRecipients()
	}
}

// saveBackup has the operator save a snapshot or a manual backup, often by a wrong clock.
func saveBackup(i *injection) func() {
	m, heal := i.machine, nothing
	if i.oneIn(2) {
		heal = changeClock(i)
	}
	if i.oneIn(3) {
		heal = together(heal, m.slowSnapshots(i.dice, i.scale(0.1, 10)))
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	manual := i.oneIn(2)
	go func() {
		defer cancel()
		if manual {
			_, _ = m.cleatctl(ctx, "backup", "now") // noteBackup checks it
		} else if s, err := m.saveSnapshot(ctx); err == nil {
			m.cluster.backups.saved = append(m.cluster.backups.saved, s)
			_ = os.Remove(s.path) // it only takes memory
		}
	}()
	return heal
}

// slowSnapshots lets each snapshot take up to so long, as that of a large store does.
func (m *machine) slowSnapshots(d dice, longest time.Duration) (heal func()) {
	const writes = 3 // to the temporary file of a small one
	over := make(chan struct{})
	disarm := m.Disk.BeforeChange(math.MaxInt, func(path string) bool {
		if strings.HasPrefix(path, "data/backup-") {
			sleep(d.duration(longest/20, longest)/writes, over)
		}
		return false
	}, nothing)
	return together(disarm, func() { close(over) })
}

// withoutQuorum makes saveSnapshot take the data that the member has.
const withoutQuorum = "--consistency=s"

// saveSnapshot runs cleatctl snapshot save, which may fail.
func (m *machine) saveSnapshot(ctx context.Context, flags ...string) (*snapshot, error) {
	c, served := m.cluster, m.served
	c.backups.files++
	path := filepath.Join(host.Root, fmt.Sprint("snapshot-", c.backups.files, ".db"))
	if _, err := m.cleatctl(ctx, append([]string{"snapshot", "save", path}, flags...)...); err != nil {
		return nil, err
	}
	s, _ := c.readSnapshot(path)
	if m.served.member == served.member && s.Revision < served.revision {
		c.failf(ruleServed, "%s saved revision %d after %d", m, s.Revision, served.revision)
	}
	return s, nil
}

// noteBackup examines the directory when the machine logs that it has saved a backup.
func (m *machine) noteBackup(attributes string) {
	attribute := func(key string) string {
		_, value, _ := strings.Cut(attributes, " "+key+"=")
		value, _, _ = strings.Cut(value, " ")
		return value
	}
	c, b, dir := m.cluster, m.cluster.backups, m.backupDir()
	saved, _ := archive.ParseName(attribute("file"))
	if saved.Cluster == m.served.cluster && saved.Revision < m.served.beforeStart {
		c.failf(ruleServed, "%s saved %s, but had revision %d before its restart", m, saved.Name(), m.served.beforeStart)
	}
	took, _ := time.ParseDuration(attribute("took")) // by its own clock, and rounded
	began := host.Now() - time.Duration(float64(took+time.Millisecond)/(1-c.plan.drift))
	if slices.Contains(b.minority, m) && began > b.minoritySince && saved.Cluster == b.minorityOf {
		c.reach(stateMinorityBackup)
		if deleted := attribute("deleted"); deleted != "0" {
			c.failf(ruleMinority, "%s has deleted %s", m, deleted)
		}
		for _, name := range slices.Sorted(maps.Keys(b.listings[dir])) {
			if s := b.listings[dir][name]; s.archive.Cluster == saved.Cluster && s.Revision >= saved.Revision && s.listed < began {
				c.failf(ruleMinority, "%s has saved %s after %s", m, saved.Name(), name)
			}
		}
	}
	c.listBackups(dir)
}

// listBackups checks the backups that are new in a directory, and those that are gone.
func (c *cluster) listBackups(dir string) []archive.Backup {
	b := c.backups
	all := currentBackups(dir)
	before, now := b.listings[dir], map[string]*snapshot{}
	var left []*snapshot
	for i, each := range all {
		path, s := filepath.Join(dir, each.Name()), before[each.Name()]
		if file, _ := os.Stat(path); s == nil || !os.SameFile(s.file, file) { // a clock may repeat a second
			s = c.readBackup(path, each)
			s.file = file
		}
		switch {
		case each.Diverged && !b.lost[path]:
			c.failf(ruleOtherHistory, "%s is marked, but the cluster has lost nothing", each.Name())
		case each.Diverged:
			c.reach(stateOtherHistory)
		case i > 0 && each.Cluster == all[i-1].Cluster && each.Time.Before(all[i-1].Time):
			c.reach(stateClockedBackup)
		}
		now[each.Name()], left = s, append(left, s)
	}
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if now[name] != before[name] { // another file may have taken its name
			c.checkDeletion(before[name], left)
		}
	}
	b.listings[dir] = now
	return all
}

// currentBackups returns those that a directory has when it returns. List blocks, so a member may
// save or delete one meanwhile.
func currentBackups(dir string) []archive.Backup {
	for {
		before, _ := os.ReadDir(dir) // it may not exist yet
		all, err := archive.Folder{Path: dir}.List(context.Background())
		if err != nil {
			panic(err)
		}
		after, _ := os.ReadDir(dir)
		if slices.EqualFunc(before, after, func(a, b os.DirEntry) bool { return a.Name() == b.Name() }) {
			return all
		}
	}
}

// readBackup hands a backup to the checker that knows its cluster.
func (c *cluster) readBackup(path string, b archive.Backup) *snapshot {
	s, kvs := c.readSnapshot(path)
	s.archive, s.listed = b, host.Now()
	if s.Revision != b.Revision {
		c.failf(ruleBackup, "%s has revision %d", b.Name(), s.Revision)
	}
	if c.witness != nil {
		c.witness.sight(&pb.RangeResponse{Header: &pb.ResponseHeader{ClusterId: b.Cluster, Revision: b.Revision}, Kvs: kvs})
	} else if b.Cluster == c.firstCluster {
		c.backups.saved = append(c.backups.saved, s)
	}
	return s
}

// checkDeletion requires that another backup has all that a deleted one had. For leases,
// only the model can tell.
func (c *cluster) checkDeletion(gone *snapshot, left []*snapshot) {
	b := c.backups
	left = slices.DeleteFunc(slices.Clone(left), func(s *snapshot) bool {
		return s.archive.Cluster != gone.archive.Cluster || b.lost[s.path] || s.Revision < gone.Revision || s.AuthRevision < gone.AuthRevision
	})
	switch {
	case gone.archive.Manual:
		c.failf(rulePruned, "the manual backup %s is gone", gone.path)
	case b.lost[gone.path]:
		c.failf(rulePruned, "%s is gone, which had writes that the cluster has lost", gone.path)
	case len(left) == 0:
		c.failf(rulePruned, "%s is gone, and no other backup has its revision and its auth revision %d", gone.path, gone.AuthRevision)
	case c.witness == nil && gone.archive.Cluster == c.firstCluster:
		b.deleted = append(b.deleted, deletion{gone, left, host.Now()})
	}
	c.reach(statePruned)
}

// loseBackups notes that a stopped cluster returns to a revision.
func (c *cluster) loseBackups(dir string, cluster uint64, revision int64) {
	for _, b := range c.listBackups(dir) {
		if b.Cluster == cluster && b.Revision > revision {
			c.backups.lost[filepath.Join(dir, b.Name())] = true
		}
	}
}

// checkMarkers returns an error unless all backups beyond a cluster's revision are marked.
func (c *cluster) checkMarkers(members []*machine, cluster uint64, revision int64) error {
	for _, m := range members {
		for _, b := range c.listBackups(m.backupDir()) {
			if b.Cluster == cluster && b.Revision > revision && !b.Diverged {
				return fmt.Errorf("the cluster is at revision %d, and %s has no marker", revision, b.Name())
			}
		}
	}
	return nil
}

// removeBackups deletes backups as the operator.
func (c *cluster) removeBackups(dir string, all []archive.Backup) {
	for _, b := range all {
		delete(c.backups.listings[dir], b.Name())
		if err := os.Remove(filepath.Join(dir, b.Name())); err != nil {
			panic(err)
		}
	}
}

// checkBackups compares all that was saved with the model.
func (c *cluster) checkBackups() {
	first, last := map[*snapshot]int{}, map[*snapshot]int{}
	for _, s := range c.backups.saved {
		var err error
		first[s], last[s], err = c.workload.Locate(s.Snapshot)
		if err != nil {
			c.failf(ruleBackup, "%s: %v", s.path, err)
		}
	}
	for _, d := range c.backups.deleted {
		if !slices.ContainsFunc(d.left, func(s *snapshot) bool { return last[s] >= first[d.gone] }) {
			c.failf(rulePruned, "%s was gone at %s, and the other %d backups have older states", d.gone.path, d.at, len(d.left))
		}
	}
}

// readSnapshot also returns the keys that exist at its revision.
func (c *cluster) readSnapshot(path string) (s *snapshot, kvs []*mvccpb.KeyValue) {
	s = &snapshot{path: path}
	f, err := file.Open(path, false)
	if err != nil {
		c.fail(ruleBackup, err.Error())
		return s, nil
	}
	defer f.Close()
	found, err := backup.Check(f.Reader, 0)
	if err == nil {
		kvs, err = liveKeys(f.Reader)
	}
	if err != nil {
		c.failf(ruleBackup, "%s: %v", path, err)
	}
	s.Revision, s.Keys, s.AuthRevision = found.Revision, workload.HashKeys(kvs), found.Auth.Revision
	for _, l := range found.Leases {
		s.Leases = append(s.Leases, l.ID)
	}
	slices.Sort(s.Leases)
	return s, kvs
}

func liveKeys(r *file.Reader) (kvs []*mvccpb.KeyValue, err error) {
	live := map[string]*mvccpb.KeyValue{}
	err = r.Walk(file.Key, func(revision, value []byte) error {
		kv := new(mvccpb.KeyValue)
		if err := proto.Unmarshal(value, kv); err != nil {
			return err
		}
		_, _, deleted, err := file.ParseRevision(revision)
		live[string(kv.Key)] = kv
		if deleted {
			delete(live, string(kv.Key))
		}
		return err
	})
	for _, key := range slices.Sorted(maps.Keys(live)) {
		kvs = append(kvs, live[key])
	}
	return kvs, err
}
