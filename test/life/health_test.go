// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/ctl/doctor"
)

// The healthy cluster is observed this many times after each event, at this interval.
const observations, observationInterval = 4, 4 * time.Second

// awaitHealthy waits until no status and no alert reports a problem and all clients are served,
// and checks that every copy of the data has all acknowledged writes.
func (l *life) awaitHealthy() {
	began := time.Now()
	for _, m := range l.members {
		m.awaitStatus("three voters run", checkVoters)
		l.audit(m, math.MaxInt64)
		m.deleteKeptData()
	}
	l.awaitClients()
	l.kubernetes.awaitControllers()
	l.audit(l.site, math.MaxInt64)
	l.checkAccess()
	l.await("all is healthy", func() error {
		if err := l.prometheus.checkQuiet("pending|firing", 0); err != nil {
			return err
		}
		return l.checkStatus()
	})
	l.logf("    healthy after %v", time.Since(began).Round(time.Second))
}

// deleteKeptData deletes what a member keeps for the administrator to decide on. What the member
// promises to delete by itself stays, and the measurement of the disk finds it.
func (m *machine) deleteKeptData() {
	for _, kept := range m.awaitLeader().GetKept() {
		if !kept.GetTemporary() {
			m.ctl("kept", "delete", kept.GetName())
		}
	}
	m.awaitStatus("it keeps no former member", func(r report) error {
		return require(len(r.GetKept()) == 0, "it keeps %v", r.GetKept())
	})
}

// observe measures the healthy cluster, which must report no problem.
func (l *life) observe() {
	pace := time.NewTicker(observationInterval)
	defer pace.Stop()
	for range observations {
		<-pace.C
		l.violated("the healthy cluster", l.checkStatus())
		l.measure()
	}
	l.checkNoAlertFired()
}

func (l *life) checkNoAlertFired(expected ...string) {
	l.violated("the healthy cluster", l.prometheus.checkQuiet("firing", time.Since(l.healthySince), expected...))
	if l.t.Failed() {
		l.t.FailNow()
	}
}

// checkStatus runs cleatctl status on every machine.
func (l *life) checkStatus() error {
	for _, m := range l.machines() {
		r, err := m.status()
		switch {
		case err != nil:
		case m == l.agent:
			err = l.checkFindings(r)
		case m == l.site:
			err = errors.Join(checkFollows(r), l.checkFindings(r))
		default:
			err = l.checkMember(r)
		}
		if err != nil {
			return fmt.Errorf("status on %s: %w", m.name, err)
		}
	}
	return nil
}

func (l *life) machines() []*machine { return append(slices.Clone(l.members), l.site, l.agent) }

func (l *life) checkMember(r report, allowed ...string) error {
	return errors.Join(checkVoters(r), l.checkFindings(r, allowed...))
}

// checkFindings fails for any finding but a warning of the allowed checks. Three more can be true of
// the healthy cluster: the intruders' handshakes fail, a repair is less than a day old, and a
// rotation is in progress.
func (l *life) checkFindings(r report, allowed ...string) error {
	if l.corruptions > 0 {
		allowed = append(allowed, "repair")
	}
	if l.rotating {
		allowed = append(allowed, "ca")
	}
	for _, f := range r.findings {
		if isFault(f) || !slices.Contains(allowed, f.Check) && !l.namesIntruders(f) {
			return fmt.Errorf("%s of %q: %s: %s", f.Grade, f.Check, f.What, f.Mend)
		}
	}
	return nil
}

func (l *life) namesIntruders(f doctor.Finding) bool {
	return f.Check == "clients' handshakes" && strings.Contains(f.What, l.intruders.host)
}

func checkVoters(r report) error {
	voters := 0
	for _, m := range r.GetMembers() {
		if m.GetStatus() != nil && !m.GetLearner() {
			voters++
		}
	}
	return require(voters == 3 && len(r.GetMembers()) == 3 && r.GetRaft().GetLeader() != 0,
		"it reaches %d voters of %d members, and has the findings %v", voters, len(r.GetMembers()), r.findings)
}

func checkFollows(r report) error {
	return require(r.GetDatabase().GetSourceLag() != nil, "it reports no lag, and the findings %v", r.findings)
}

func isFault(f doctor.Finding) bool { return f.Grade == doctor.Fault }

// awaitFinding waits until status on the machine reports a problem.
func (m *machine) awaitFinding(matches func(doctor.Finding) bool) {
	m.life.t.Helper()
	r := m.awaitStatus("status shows the fault", func(r report) error {
		return require(slices.ContainsFunc(r.findings, matches), "it has the findings %v", r.findings)
	})
	f := r.findings[slices.IndexFunc(r.findings, matches)]
	m.life.logf("    status on %s: %s: %s", m.name, f.Grade, cmp.Or(f.What, f.Check))
}
