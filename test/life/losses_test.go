// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"errors"
	"fmt"
	"os"
	"slices"
)

// recoverSurvivor follows "Quorum loss" with a member that has missed the last writes. The second
// site and the backup have them, and the administrator gives them up.
func (l *life) recoverSurvivor() {
	l.revokeCertificates()
	chain := l.chain()
	survivor, second, third := l.shuffled()
	l.logf("    %s survives", survivor.name)
	promised := survivor.revision() // after which it has the revocations
	survivor.stop()
	lost := l.writeInVain(second, viaLogin, viaOutsideCA, viaAgent, viaSite)
	second.kill()
	third.kill()
	l.follow.mayExit.Store(true)
	l.rewind(func() int64 {
		survivor.cleatd("recover", "--force-new-cluster", "--ignore-newer-backup")
		survivor.start()
		return l.keptBy(survivor, promised, lost)
	})
	second.join(survivor)
	third.join(survivor)
	l.kubernetes.awaitLoss(lost.configMap)
	l.resetSecondSite()
	l.renewLogin()
	l.renewBackup(chain)
}

// forceTakeOver follows "If the first site is lost", with a second site that has missed the last
// writes. Two machines of the first site return empty and join it, so kube-apiserver finds the new
// cluster without a restart. A new machine becomes the second site.
func (l *life) forceTakeOver() {
	l.revokeCertificates()
	heir := l.site
	first, second, third := l.shuffled()
	promised := l.revision()
	l.awaitSecondSite()
	l.follow.stop()
	lost := l.writeInVain(first, viaLogin, viaOutsideCA, viaAgent)
	for _, m := range l.members {
		m.kill()
	}
	for _, m := range l.members {
		m.wipe()
	}
	l.deleteBackupsBut()
	l.awaitOutageReported()
	l.awaitLagReported()
	l.rewind(func() int64 {
		l.setSite(l.newNumberedMachine("site"))
		heir.ctl("follow", "--take-over", "--force", "--yes")
		return l.keptBy(heir, promised, lost)
	})
	l.logf("    %s has taken over, and %s is retired", heir.name, first.name)
	l.members, l.rotating, l.corruptions = []*machine{heir, second, third}, false, 0
	l.adoptCA()
	l.publishAddresses()
	l.awaitWatchers(heir.revision(), viaLogin, viaOutsideCA, viaAgent, viaSite)

	l.clients.site.SetEndpoints(l.site.host + clientPort)
	heir.stop() // or the second site's watcher would keep its stream there
	for _, m := range l.members {
		m.configureMember(hashInterval)
	}
	heir.start()
	heir.awaitLeader()
	second.start()
	third.start()
	l.kubernetes.awaitLoss(lost.configMap)
	l.reconnectClients()

	l.must(os.RemoveAll(l.path("home", "follow")))
	l.logFollowIn()
	l.startSecondSite()
	l.renewBackup("")
	l.revokeCertificates() // the former ones of the cluster's CA would not show a lost revocation
}

// adoptCA gives certificates of a new cluster to all who have none of the outside CA.
func (l *life) adoptCA() {
	l.exportClusterKey()
	l.agent.ctl("logout", "--agent")
	l.logAgentIn()
	l.logApplicationIn()
	l.prometheus.issueCertificate("--force")
}

// doomed are writes that the clients have seen, and that a break in history will lose.
type doomed struct {
	after     int64 // they have higher revisions
	configMap string
}

// writeInVain returns when the watchers, a lock holder and the watch cache of kube-apiserver have
// all seen a write that the machine had not applied before the call. A watcher that is not
// canceled after the loss of these writes then gets a count twice.
func (l *life) writeInVain(m *machine, watchers ...string) doomed {
	d := doomed{after: m.revision(), configMap: fmt.Sprint("lost-", len(l.events))}
	k := l.kubernetes
	k.create(configMaps, fmt.Sprintf(`{"metadata": {"name": %q}}`, d.configMap))
	l.await("the watch cache of kube-apiserver has a new ConfigMap", func() error {
		listed, err := k.lists(fromCache, d.configMap)
		return errors.Join(err, require(listed, "it lacks %s", d.configMap))
	})
	l.awaitWatchers(d.after, watchers...)
	l.await("a lock holder has a new fencing token", func() error {
		token := l.clients.token.Load()
		return require(token > d.after, "the last one is %d, want more than %d", token, d.after)
	})
	return d
}

// keptBy returns the revision of the last count that a machine has kept through a break. It must
// have all counts up to the promised revision, and none of the doomed ones.
func (l *life) keptBy(m *machine, promised int64, lost doomed) int64 {
	kept := m.lastCount()
	want := l.clients.lastRevision(func(w write) bool { return w.revision <= promised })
	l.must(require(kept >= want, "%w: %s has the counts up to revision %d, want %d", errLost, m.name, kept, want))
	l.must(require(kept <= lost.after, "%s has a count of revision %d, which it should have missed", m.name, kept))
	return kept
}

// fromCache is the query with which kube-apiserver serves a list from its watch cache.
const fromCache = "?resourceVersion=0"

func (k *kubernetes) lists(query, configMap string) (bool, error) {
	var list object
	err := k.call("GET", configMaps+query, "", &list)
	return slices.ContainsFunc(list.Items, func(o object) bool { return o.Metadata.Name == configMap }), err
}

// awaitLoss waits until kube-apiserver has forgotten a ConfigMap that no event has deleted. A list
// from the watch cache may lag, but a consistent one may only fail.
func (k *kubernetes) awaitLoss(configMap string) {
	l := k.life
	l.await("kube-apiserver serves a consistent list", func() error {
		listed, err := k.lists("", configMap)
		l.must(require(!listed, "a consistent list has the ConfigMap %s, which was lost", configMap))
		return err
	})
	l.await("the watch cache of kube-apiserver is right", func() error {
		listed, err := k.lists(fromCache, configMap)
		return errors.Join(err, require(!listed, "it has the ConfigMap %s, which was lost", configMap))
	})
}
