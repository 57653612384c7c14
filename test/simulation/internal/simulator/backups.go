// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

const (
	ruleBackup = "a backup is a state that the cluster had"
	ruleServed = "a backup has what its member had served"
	rulePruned = "the best backup is never deleted"

	statePruned        = "a backup replaces an older one"
	stateClockedBackup = "a backup is dated before an older one"
)

var backupFaults = []*kind{backupFault, recoveryFault}

var backupStates = []string{statePruned, stateClockedBackup, stateUnfinished, stateUnchanged}

// A run with this kind also has scheduled backups, and so do some with disasters.
var backupFault = &kind{"backup", 0.8, saveBackup}

// backups is what the members of a run save. The model may lag behind a member, so most
// checks wait until the clients have finished.
type backups struct {
	every  time.Duration // zero: none are scheduled
	shared bool          // all members have the same folder
	files  int           // that the operator has named

	saved    []*snapshot
	listings map[string]map[string]*snapshot // by folder and name: the last listing
	deleted  []deletion
}

// snapshot is a saved state.
type snapshot struct {
	workload.Snapshot
	path string
}

// deletion is a backup that has vanished from its folder.
type deletion struct {
	gone *snapshot
	left []*snapshot
	at   time.Duration
}

func drawBackups(p *plan) *backups {
	d := newDice(p.seed, 70)
	b := &backups{shared: !d.oneIn(3), listings: map[string]map[string]*snapshot{}}
	if slices.Contains(p.kinds, backupFault) || p.disasters != nil && d.oneIn(2) {
		b.every = d.duration(3*time.Second, 15*time.Second)
	}
	return b
}

// backupFolder lies on no machine's disk, as on a file server.
func (m *machine) backupFolder() string {
	if m.cluster.backups.shared {
		return filepath.Join(host.Root, "backups")
	}
	return filepath.Join(host.Root, "backups-"+m.Name)
}

// scheduleBackups sets a shorter interval than the settings allow.
func (m *machine) scheduleBackups(c *settings.Config) {
	if every := m.cluster.backups.every; every > 0 && m.role != agent && !m.fleet.stray {
		c.BackupTo, c.BackupEvery, c.BackupKeep = m.backupFolder(), every, "1 hourly"
	}
}

// saveBackup has the operator save a snapshot or a manual backup, often by a wrong clock.
func saveBackup(i *injection) func() {
	m, heal := i.machine, nothing
	if i.oneIn(2) {
		heal = changeClock(i)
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

// saveSnapshot runs cleatctl snapshot save, which may fail.
func (m *machine) saveSnapshot(ctx context.Context) (*snapshot, error) {
	c, served := m.cluster, m.served
	c.backups.files++
	path := filepath.Join(host.Root, fmt.Sprint("snapshot-", c.backups.files, ".db"))
	if _, err := m.cleatctl(ctx, "snapshot", "save", path); err != nil {
		return nil, err
	}
	s, _ := c.readSnapshot(path)
	if m.served.member == served.member && s.Revision < served.revision {
		c.failf(ruleServed, "%s saved revision %d after %d", m, s.Revision, served.revision)
	}
	return s, nil
}

// noteBackup examines the folder when the machine logs that it has saved a backup.
func (m *machine) noteBackup(attributes string) {
	c := m.cluster
	_, name, _ := strings.Cut(attributes, " file=")
	name, _, _ = strings.Cut(name, " ")
	saved, _ := archive.ParseName(name)
	if saved.Cluster == m.served.cluster && saved.Revision < m.served.beforeStart {
		c.failf(ruleServed, "%s saved %s, but had revision %d before its restart", m, name, m.served.beforeStart)
	}
	if saved.Cluster == c.firstCluster {
		c.listBackups(m.backupFolder())
	}
}

// listBackups reads the new backups of the first cluster, and notes those that are gone.
func (c *cluster) listBackups(folder string) {
	b := c.backups
	all, err := archive.Folder{Path: folder, Cluster: c.firstCluster}.List(context.Background())
	if err != nil {
		panic(err)
	}
	before, now := b.listings[folder], map[string]*snapshot{}
	var left []*snapshot
	for i, each := range all {
		s := before[each.Name()]
		if s == nil {
			s, _ = c.readSnapshot(filepath.Join(folder, each.Name()))
			b.saved = append(b.saved, s)
		}
		switch {
		case s.Revision != each.Revision:
			c.failf(ruleBackup, "%s has revision %d", each.Name(), s.Revision)
		case each.Diverged:
			c.failf(ruleBackup, "%s is marked as diverged, but the cluster has lost nothing", each.Name())
		case i > 0 && each.Time.Before(all[i-1].Time):
			c.reach(stateClockedBackup)
		}
		now[each.Name()], left = s, append(left, s)
	}
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if now[name] != nil {
			continue
		}
		if gone, _ := archive.ParseName(name); gone.Manual {
			c.failf(rulePruned, "the manual backup %s is gone", name)
		}
		b.deleted = append(b.deleted, deletion{before[name], left, host.Now()})
		c.reach(statePruned)
	}
	b.listings[folder] = now
}

// checkBackups compares all that was saved with the model.
func (c *cluster) checkBackups() {
	first, last := map[*snapshot]int{}, map[*snapshot]int{}
	for _, s := range c.backups.saved {
		var err error
		if first[s], last[s], err = c.workload.Locate(s.Snapshot); err != nil {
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
		if live[string(kv.Key)] = kv; deleted {
			delete(live, string(kv.Key))
		}
		return err
	})
	for _, key := range slices.Sorted(maps.Keys(live)) {
		kvs = append(kvs, live[key])
	}
	return kvs, err
}
