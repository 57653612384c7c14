// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

var (
	storeNames = flag.String("stores", "", "run the long tests on these stores: cleat, etcd, or both with a comma")
	faultNames = flag.String("faults", "killed,frozen,cut,behind", "the faults of TestSingleFailures")
)

const (
	// faultDuration exceeds the 11 seconds after which Patroni demotes a primary that cannot renew its
	// lease: loop_wait and retry_timeout.
	faultDuration = 15 * time.Second

	// A member that returns lacks backlogValues values of backlogValueBytes, and receives them at
	// slowLink, which stands for a large store. It cannot catch up within faultDuration.
	backlogValues     = 1000
	backlogValueBytes = 16_000
	slowLink          = "8mbit"
)

// fault is a kind of single failure.
type fault struct {
	title string // in the table
	// prepare may be nil. The requests that fail during it are not counted.
	prepare func(t *testing.T, s *store, m *member)
	// inject returns when the fault is over.
	inject func(t *testing.T, s *store, m *member)
	// unnoticed means that clients have no reason to use the member, so no request may fail.
	unnoticed bool
}

var faults = map[string]fault{
	"killed": {title: "is killed", inject: kill},
	"frozen": {title: "is frozen", inject: freeze},
	"cut":    {title: "is cut off", inject: cutOff},
	"behind": {title: "returns far behind", prepare: fallBehind, inject: catchUp, unnoticed: true},
}

// Patroni and kube-apiserver run while each of three members in turn has each fault. The table that
// the test prints is that of docs/reference/failures.md, which also describes the method.
func TestSingleFailures_DemoteNoPrimary(t *testing.T) {
	if *storeNames == "" {
		t.Skip("it takes minutes: run make compare-failures")
	}
	stores, chosen := choose(t, *storeNames, starters), choose(t, *faultNames, faults)
	results := table{}
	for _, name := range stores {
		t.Run(name, func(t *testing.T) {
			dir := testprocess.MemoryDir(t)
			db := &database{postgres: newPostgres(t, dir)}
			s := startStore(t, dir, starters[name])
			defer db.stop()
			db.start(t, s)
			k := startKubernetes(t, s, "6443", s.app)
			for _, f := range chosen {
				for _, m := range s.leaderLast(t) {
					o := faults[f].run(t, s, m, db, k)
					results.add(f, name, o)
					if name == "cleat" { // etcd is only measured
						faults[f].check(t, m, o)
					}
				}
			}
		})
	}
	fmt.Print(results.format(chosen, stores))
}

// choose splits a flag's list, whose names must be known.
func choose[T any](t *testing.T, list string, known map[string]T) []string {
	t.Helper()
	names := strings.Split(list, ",")
	for _, name := range names {
		if _, found := known[name]; !found {
			t.Fatalf("%q is none of %q", name, slices.Sorted(maps.Keys(known)))
		}
	}
	return names
}

// run applies the fault to one member, and counts the requests from then until the member serves
// kube-apiserver again. So every fault begins with a healthy cluster and connected clients.
func (f fault) run(t *testing.T, s *store, m *member, db *database, k *kubernetes) outcome {
	t.Helper()
	role := "follower"
	if s.awaitHealthy(t) == m {
		role = "leader"
	}
	if f.prepare != nil {
		f.prepare(t, s, m)
	}
	began := time.Now()
	db.takeRequests()
	stop := k.startRequests(t)
	f.inject(t, s, m)
	s.awaitHealthy(t)
	s.awaitTransactions(t, m)
	var o outcome
	o.writes, o.reads = stop()
	o.patroni = db.takeRequests()
	o.demotions = db.takeDemotions(t)
	t.Logf("%s (%s) %s, from %s for %v:\n%v",
		m.name(), role, f.title, began.Format(time.TimeOnly), time.Since(began).Round(time.Second), o)
	return o
}

// check sets no limit for the other faults: what they fail depends on the requests in flight.
func (f fault) check(t *testing.T, m *member, o outcome) {
	t.Helper()
	if o.demotions > 0 {
		t.Errorf("%s %s: the primary was demoted", m.name(), f.title)
	}
	if f.unnoticed && o.writes.failed()+o.reads.failed() > 0 {
		t.Errorf("%s %s: requests to kube-apiserver have failed", m.name(), f.title)
	}
}

func kill(t *testing.T, _ *store, m *member) {
	m.process.Kill()
	<-time.After(faultDuration)
	m.start(t)
}

func freeze(t *testing.T, _ *store, m *member) {
	m.process.Signal(t, syscall.SIGSTOP)
	<-time.After(faultDuration)
	m.process.Signal(t, syscall.SIGCONT)
}

// cutOff separates a member from the others. Clients still reach it.
func cutOff(_ *testing.T, s *store, m *member) {
	defer s.network.Cut(s.network.AllOf(m.index)...)()
	<-time.After(faultDuration)
}

func fallBehind(t *testing.T, s *store, m *member) {
	m.process.Kill()
	s.writeBacklog(t)
}

// catchUp does not keep the link slow until the member has caught up, for which etcd needs minutes.
func catchUp(t *testing.T, s *store, m *member) {
	defer s.network.Throttle(m.index, slowLink)()
	m.start(t)
	<-time.After(faultDuration)
}
