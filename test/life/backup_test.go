// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// backupWindow is continuous-backup-keep. It is short, so that members delete from the chain.
const backupWindow = 2 * time.Minute

// revision returns one that is not behind any write that was acknowledged before the call.
func (l *life) revision() int64 { return l.members[0].revision() }

func (m *machine) revision() (revision int64) {
	m.life.awaitRequest(m.name+" has the current revision", func(ctx context.Context) error {
		response, err := m.read(ctx, "public/")
		revision = response.GetHeader().GetRevision()
		return err
	})
	return revision
}

// awaitBackup waits until the backup has all that has happened so far.
func (l *life) awaitBackup() { l.awaitBackupBeyond(l.revision()) }

func (l *life) awaitBackupBeyond(revision int64) {
	l.members[0].awaitStatus("the backup has caught up", func(r report) error {
		c := r.GetBackups().GetContinuous()
		return require(c.GetRevision() > revision, "it is at %v, want more than revision %d", c, revision)
	})
}

// promisedRevision returns the revision that a restore must reach by what status says now: the one
// that it names, and that of each write which is older than the seconds that would be lost.
func (l *life) promisedRevision() int64 {
	leader := l.leaderLast()[2]
	asked := time.Now()
	c := leader.awaitStatus("it knows what would be lost", func(r report) error {
		return require(r.GetBackups().GetContinuous().GetExposure() != nil, "it reports %v", r.GetBackups())
	}).GetBackups().GetContinuous()
	safe := asked.Add(-c.GetExposure().AsDuration())
	return max(c.GetRevision(), l.clients.lastRevision(func(w write) bool { return w.seen.Before(safe) }))
}

// restorable is a range of moments in the continuous backup.
type restorable struct {
	Chain string
	First int64 `json:"first_revision"`
}

// chain returns the path of the cluster's current chain.
func (l *life) chain() string { return l.path("backups", l.restorable().Chain) }

func (l *life) restorable() restorable {
	var list struct{ Ranges []restorable }
	l.must(json.Unmarshal([]byte(l.members[0].ctl("backup", "list", "--json")), &list))
	l.must(require(len(list.Ranges) == 1, "the backup has the ranges %v, want one without a gap", list.Ranges))
	return list.Ranges[0]
}

// checkPruning restarts the members, because they prune only at their start and then once an hour.
// The chain must then begin with the last base before the window, and each window has a base.
func (l *life) checkPruning() {
	expired := time.Now().Add(-3 * backupWindow)
	revision := l.clients.lastRevision(func(w write) bool { return w.seen.Before(expired) })
	before := diskKiB(l.chain())
	l.installOnMembers(l.cleatd())
	l.await("the chain is pruned", func() error {
		first := l.restorable().First
		return require(first > revision, "it begins at revision %d, want more than %d", first, revision)
	})
	l.logf("the chain was pruned from %d to %d KiB", before, diskKiB(l.chain()))
	l.drill()
}

// sourceForNewMachine returns what a machine without data restores from. It cannot choose among
// the histories that restores leave in the target, so it then has to name the chain.
func (l *life) sourceForNewMachine() string {
	if l.clients.restores.Load() == 0 {
		return l.path("backups")
	}
	return l.chain()
}

// restoredRevision checks the result of cleatd restore, and returns the backup's last revision.
func (l *life) restoredRevision(output string, promised int64) int64 {
	var result struct {
		Revision int64 `json:"source_revision"`
		CAKept   bool  `json:"ca_kept"`
	}
	l.must(json.Unmarshal([]byte(output), &result))
	l.must(require(result.CAKept, "the restore has not kept the CA: %s", output))
	l.must(require(result.Revision >= promised, "%w: revision %d was promised: %s", errLost, promised, output))
	return result.Revision
}

func (l *life) clusterKeyFlags() []string {
	return []string{"--cluster-key", l.path("cluster-key.age"), "--passphrase-file", l.path("passphrase")}
}

// drill follows "Drills".
func (l *life) drill() {
	spare := &machine{service: l.newService("drill", 2)}
	own := []string{"--config", os.DevNull, "--data-dir", spare.dataDir()}
	restore := []string{"restore", l.sourceForNewMachine(), "--identity", l.path("identity.txt"), "--json"}
	promised := l.promisedRevision()
	output := l.run("drill", l.cleatd(), slices.Concat(restore, l.clusterKeyFlags(), own)...)
	revision := l.restoredRevision(output, promised)
	spare.service.start(l.cleatd(), append(own, "--socket", spare.socket(), "--advertise", "127.0.0.1",
		"--listen-client", "127.0.0.1:0", "--listen-peer", "127.0.0.1:0", "--listen-ca", "127.0.0.1:0")...)
	l.audit(spare, revision)
	spare.stop()
	spare.wipe()
}

// undoKeys deletes, changes and adds more keys than one transaction holds, and follows "View
// history and undo changes".
func (l *life) undoKeys() {
	const prefix, keys = "app/config/", 200
	m, _, _ := l.shuffled()
	l.fill(prefix, 0, keys)
	want, revision := l.values(m, prefix), l.revision()
	m.ctl("del", prefix, "--prefix")
	l.fill(prefix, keys/2, keys+keys/2)
	m.ctl("history", "--prefix", prefix)
	m.ctl("undo", "--prefix", prefix, "--to", strconv.FormatInt(revision, 10), "--yes")
	got := l.values(m, prefix)
	l.must(require(len(want) == keys && maps.Equal(got, want), "after the undo the keys are %q, want %q", got, want))
}

// fill gives new values to a range of numbered keys.
func (l *life) fill(prefix string, from, to int) {
	var puts []clientv3.Op
	for n := from; n < to; n++ {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(prefix, n), string(randomBytes(16))))
	}
	for part := range slices.Chunk(puts, 100) {
		l.awaitRequest("the keys are written", func(ctx context.Context) error {
			_, err := l.clients.direct[0].Txn(ctx).Then(part...).Commit()
			return err
		})
	}
}

func (l *life) values(m *machine, prefix string) map[string]string {
	values := map[string]string{}
	l.awaitRequest(m.name+" serves a read", func(ctx context.Context) error {
		response, err := m.read(ctx, prefix)
		for _, kv := range response.GetKvs() {
			values[string(kv.Key)] = string(kv.Value)
		}
		return err
	})
	return values
}

// undoNamespace follows "Bring back a namespace".
func (l *life) undoNamespace() {
	k := l.kubernetes
	want := k.createShop()
	revision := l.revision()
	k.deleteShop()
	l.awaitBackup()
	k.controllers.stop()
	l.members[0].ctl("undo", "--prefix", "/registry/", "--match", `/shop/[^/]+$|/namespaces/shop$`,
		"--to", strconv.FormatInt(revision, 10), "--from", l.path("backups"),
		"--identity", l.path("identity.txt"), "--yes")
	k.startControllers()
	k.awaitControllers()
	l.await("the namespace is back", func() error {
		got, err := k.shopObjects()
		if err != nil {
			return err
		}
		return require(maps.Equal(got, want), "it has %v, want %v", got, want)
	})
	k.deleteShop()
}

// restoreStopped restores the latest moment after a clean stop, which must lose nothing.
func (l *life) restoreStopped() {
	l.revokeCertificates()
	chain := l.chain()
	l.stopMembers()
	l.restore(chain, l.clients.lastRevision(func(write) bool { return true }), l.path("backups"))
}

// restoreEarlier goes back to a moment before a revocation, which must still hold afterwards.
func (l *life) restoreEarlier() {
	revision := l.revision()
	l.revokeCertificates()
	chain := l.chain()
	l.stopMembers()
	restored := l.restore(chain, revision, l.path("backups"), "--at", strconv.FormatInt(revision, 10))
	l.must(require(restored == revision, "--at %d has restored revision %d", revision, restored))
}

func (l *life) stopMembers() {
	for _, m := range l.members {
		m.stop()
	}
}

// restoreAfterDisaster loses all members with their disks.
func (l *life) restoreAfterDisaster() {
	l.revokeCertificates()
	l.awaitBackup()
	chain, source, promised := l.chain(), l.sourceForNewMachine(), l.promisedRevision()
	for _, m := range l.members {
		m.kill()
	}
	for _, m := range l.members {
		m.wipe()
	}
	l.awaitOutageReported()
	l.restore(chain, promised, append([]string{source}, l.clusterKeyFlags()...)...)
}

// restoreSnapshot goes back to a snapshot from before a revocation, which must still hold afterwards.
func (l *life) restoreSnapshot() {
	revision := l.revision()
	l.members[0].ctl("snapshot", "save", l.path("snapshot.db"))
	l.revokeCertificates()
	chain := l.chain()
	l.stopMembers()
	l.restore(chain, revision, l.path("snapshot.db"))
}

// restore follows "Restore a backup" from its second step. The stopped cluster has written the
// chain. It returns the restored revision.
func (l *life) restore(chain string, promised int64, args ...string) int64 {
	first, second, third := l.shuffled()
	l.logf("    %s restores", first.name)
	output := first.cleatd("restore", append(args, "--identity", l.path("identity.txt"), "--discard", "--json")...)
	restored := l.restoredRevision(output, promised)
	l.rewind(func() int64 { return restored })
	covered := l.site.revision() <= restored
	l.follow.mayExit.Store(true)
	first.start()
	first.awaitLeader()
	second.join(first)
	third.join(first)
	if covered && l.secondSiteContinues(restored) {
		l.follow.mayExit.Store(false)
	} else {
		l.resetSecondSite()
	}
	l.renewLogin()
	l.renewBackup(chain)
	return restored
}

// secondSiteContinues reports whether follow has passed a revision. It exits instead if the clients
// have deleted a key before it has loaded the new history.
func (l *life) secondSiteContinues(revision int64) bool {
	l.await("follow continues or exits", func() error {
		return require(!l.follow.runs() || l.site.revision() > revision, "it runs, and is not above revision %d", revision)
	})
	return l.follow.runs()
}

// resetSecondSite follows "Reset the second site", after follow has refused a cluster that lacks
// some of its writes.
func (l *life) resetSecondSite() {
	l.await("follow refuses the new cluster", func() error { return require(!l.follow.runs(), "it still runs") })
	l.follow.mayExit.Store(false)
	l.awaitLagReported()
	l.site.stop()
	l.site.wipe()
	l.startSecondSite()
	l.count("resets of the second site", 1)
}

// renewBackup waits for the chain of a new cluster, and keeps only that of its predecessor beside it.
func (l *life) renewBackup(former string) {
	l.awaitBackup()
	l.testIdentity()
	l.deleteBackupsBut(former, l.chain())
}

// deleteBackupsBut deletes the chains and snapshots of former clusters, which members never do. A
// restore would ask which backup is meant if one of them is not from an ancestor.
func (l *life) deleteBackupsBut(keep ...string) {
	backups, _ := filepath.Glob(l.path("backups", "cleat-*")) // the pattern is valid
	for _, backup := range backups {
		if !slices.Contains(keep, backup) {
			l.must(os.RemoveAll(backup))
		}
	}
}
