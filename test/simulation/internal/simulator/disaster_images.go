// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"
)

// returnFromImages puts all members back to old images of their disks. That is a valid
// cluster with the same ID, and its backups have the last copy of what it has lost.
func (a *aftermath) returnFromImages() {
	a.rollBack(a.members(), nothing)
	time.Sleep(5 * a.backups.every / 2) // new backups replace the old ones
	for _, m := range a.members() {
		a.checkWrites(m)
	}
}

// rollBack loses some writes that backups and agents have, and then makes more than as many.
// In between the clients wait, because only a lower revision shows the loss.
func (a *aftermath) rollBack(members []*machine, beforeCrash func()) {
	a.settle()
	resume := a.hush()
	kept := a.readAll(members[0]).Header.Revision
	images := map[*machine]files{}
	for _, m := range members {
		images[m] = readFiles(m.path("data"))
	}
	a.write(2 + a.IntN(5))
	a.awaitAgents()
	time.Sleep(5 * a.backups.every / 2)
	beforeCrash()
	a.logf("%v return to revision %d", members, kept)
	restart := a.crash(members...)
	a.restartApplications()
	lost := a.current
	a.consensus.Abandon(lost.id)
	a.histories = append(a.histories, newHistory(lost.id))
	for _, m := range members {
		m.writeData(images[m])
		m.served = served{}
		a.loseBackups(m.backupDir(), lost.id, kept)
	}
	checkChains := a.forkChains(members, lost.id)
	restart()
	kept = a.found(members[0], kept).Header.Revision
	a.insist(ruleOtherHistory, "the backups of the lost writes", func(context.Context) error {
		return a.checkMarkers(members, lost.id, kept)
	})
	a.insist(ruleOneHistory, "the watchers of the lost writes", func(context.Context) error {
		if i := slices.IndexFunc(a.watchers, func(o *watcher) bool { return !o.stopped && o.cluster == lost.id && o.last() > kept }); i >= 0 {
			return fmt.Errorf("one at %s is not canceled", a.watchers[i].agent)
		}
		return nil
	})
	resume()
	a.write(int(lost.revision()-kept) + 1)
	checkChains(kept)
}

// forkChains is called while a cluster is stopped, and check when it has overtaken what it has
// lost. The server may be away in between, unless the logs are too short to show the loss then.
func (a *aftermath) forkChains(members []*machine, cluster uint64) (check func(kept int64)) {
	s := a.chains
	if s == nil {
		return func(int64) {}
	}
	before, mount := chainEnds(cluster), nothing
	if a.plan.sizes.snapshot >= 64<<10 && a.oneIn(2) {
		mount = s.unmount()
	}
	return func(kept int64) {
		mount()
		a.awaitChains(members)
		after := chainEnds(cluster)
		for _, name := range slices.Sorted(maps.Keys(before)) {
			if before[name] > kept && after[name] != before[name] {
				a.failf(ruleLostChain, "%s ended with the lost revision %d, and now with %d", name, before[name], after[name])
			}
		}
	}
}
