// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
)

// silence is the time after which a standby gets the seat of a voter that does not respond.
const silence = 30 * electionTimeout

// replaceAfterLeave follows "Start the new machine first". The cluster has three healthy voters
// throughout.
func (l *life) replaceAfterLeave() {
	old, witness, other := l.shuffled()
	fresh := l.startStandby(witness)
	stops := []func(){l.probe(witness), l.probe(other)}
	old.mayExit.Store(true)
	old.ctl("member", "leave")
	witness.revision() // after which it has applied the removal
	l.violated("member leave", checkExchanged(witness.awaitLeader(), old, fresh))
	for _, stop := range stops {
		stop()
	}
	l.retire(old, fresh)
}

// replaceAfterSwitchOff is replaceAfterLeave for an old machine that is only switched off.
func (l *life) replaceAfterSwitchOff() {
	old, witness, _ := l.shuffled()
	fresh := l.startStandby(witness)
	silent := time.Now()
	l.crash(old, witness)
	l.awaitExchange(witness, old, fresh, silent)
}

// replaceOldFirst follows "Stop the old machine first".
func (l *life) replaceOldFirst() {
	old, witness, _ := l.shuffled()
	l.setVoters()
	silent := time.Now()
	l.crash(old, witness)
	l.awaitExchange(witness, old, l.startNewMachine(), silent)
}

// setVoters follows "Set the number of voters". The setting stays for the rest of the life.
func (l *life) setVoters() {
	l.voters = len(l.members)
	l.reloadMembers()
}

// startNewMachine starts an empty machine with a new name, which joins with the cluster token.
func (l *life) startNewMachine() *machine {
	m := l.newNumberedMachine("db")
	l.logf("    %s starts", m.name)
	m.configureMember(hashInterval)
	m.start()
	return m
}

// startStandby returns a new member that has the data and no vote, which status must not report
// as a problem.
func (l *life) startStandby(witness *machine) *machine {
	l.setVoters()
	m := l.startNewMachine()
	l.audit(m, l.revision())
	witness.awaitStatus("it has a standby, and no problem", func(r report) error {
		listed := r.member(m.name)
		standby := listed.GetLearner() && listed.GetStatus() != nil
		return errors.Join(l.checkFindings(r), require(standby, "it lists %s as %v", m.name, listed))
	})
	return m
}

// awaitExchange waits until the cluster has replaced a silent voter by itself.
func (l *life) awaitExchange(witness, old, fresh *machine, silent time.Time) {
	witness.awaitStatus("the silent voter is removed", func(r report) error {
		return require(r.member(old.name) == nil, "it lists %s, and has the findings %v", old.name, r.findings)
	})
	// The silence begins with the last response, which is somewhat older than the crash.
	waited := time.Since(silent)
	l.must(require(waited > silence-electionTimeout, "%s was removed after only %v", old.name, waited))
	witness.awaitStatus("the standby has the seat", func(r report) error { return checkExchanged(r, old, fresh) })
	l.retire(old, fresh)
}

func checkExchanged(r report, old, fresh *machine) error {
	exchanged := r.member(old.name) == nil && r.member(fresh.name) != nil
	return errors.Join(checkVoters(r), require(exchanged, "%s has not replaced %s", fresh.name, old.name))
}

// member returns nil unless the status lists a member of that name.
func (r report) member(name string) *admin.MemberStatus {
	for _, m := range r.GetMembers() {
		if m.GetName() == name {
			return m
		}
	}
	return nil
}

func (l *life) retire(old, fresh *machine) {
	l.logf("    %s has replaced %s", fresh.name, old.name)
	old.kill()
	old.wipe()
	l.members[slices.Index(l.members, old)] = fresh
	l.reloadMembers()
	l.publishAddresses()
	l.reconnectClients()
}

// rebootInTurn lets all members ask for a reboot at once. Like systemctl reboot, the command only
// leaves a request and exits. The test then stops the member, and keeps it down until all clients
// have been served without it.
func (l *life) rebootInTurn() {
	stopProbe := map[*machine]func(){}
	for _, m := range l.members {
		stopProbe[m] = l.probe(m)
		l.background.Go(func() {
			_, _, err := l.try("root", l.cleatctl(), "--socket", m.socket(), "maintain", "--", "touch", m.rebootRequest())
			l.violated(m.name, err)
		})
	}
	for range l.members {
		var m *machine
		l.await("a member has the turn", func() error {
			m = l.soleRebootRequest()
			return require(m != nil, "none has run its command")
		})
		l.logf("    %s reboots", m.name)
		l.checkTurn(m)
		stopProbe[m]()
		m.stop()
		l.awaitClients()
		l.soleRebootRequest()
		l.must(os.Remove(m.rebootRequest()))
		m.start()
		m.revision()
		stopProbe[m] = l.probe(m)
	}
	for _, stop := range stopProbe {
		stop()
	}
	l.members[0].awaitStatus("no member has the turn", func(r report) error {
		return require(r.GetTurn() == nil, "it reports %v", r.GetTurn())
	})
}

func (m *machine) rebootRequest() string { return m.life.path(m.name + ".reboot") }

// soleRebootRequest returns the member that is about to go down or is down, or nil.
func (l *life) soleRebootRequest() *machine {
	requests, _ := filepath.Glob(l.path("*.reboot")) // the pattern is valid
	l.must(require(len(requests) < 2, "two members go down together: %v", requests))
	for _, m := range l.members {
		if slices.Contains(requests, m.rebootRequest()) {
			return m
		}
	}
	return nil
}

// checkTurn fails unless the cluster can spare a member whose command has run.
func (l *life) checkTurn(m *machine) {
	r := m.awaitLeader()
	l.must(errors.Join(checkVoters(r),
		require(r.GetTurn().GetMember() == r.GetMemberId(), "%s reboots in the turn %v", m.name, r.GetTurn()),
		require(r.GetRaft().GetLeader() != r.GetMemberId(), "%s has not handed over its leadership", m.name)))
}

// probe writes and reads at a member's socket until it is stopped. No request may fail.
func (l *life) probe(m *machine) (stop func()) {
	conn, err := m.dial()
	l.must(err)
	kv, key := etcdserverpb.NewKVClient(conn), "app/probe"
	stopSteps := l.repeat(100*time.Millisecond, func(ctx context.Context) {
		err := errors.Join(errorOf(kv.Put(ctx, &etcdserverpb.PutRequest{Key: []byte(key)})),
			errorOf(kv.Range(ctx, prefixRange(key))))
		l.violated("a request at "+m.name+", which stays up", err)
		l.count("requests beside a reboot or a member that leaves", 2)
	})
	return func() {
		stopSteps()
		_ = conn.Close() // no request is in flight
	}
}
