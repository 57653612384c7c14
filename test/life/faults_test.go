// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/ctl/doctor"
)

// Each fault lasts until status and an alert show it. Only then does the administrator act.

// shuffled returns the members in a random order.
func (l *life) shuffled() (first, second, third *machine) {
	order := l.rng.Perm(len(l.members))
	return l.members[order[0]], l.members[order[1]], l.members[order[2]]
}

// leaderLast returns the members in that order.
func (l *life) leaderLast() []*machine {
	var followers, leader []*machine
	for _, m := range l.members {
		if r := m.awaitLeader(); r.GetRaft().GetLeader() == r.GetMemberId() {
			leader = append(leader, m)
		} else {
			followers = append(followers, m)
		}
	}
	return append(followers, leader...)
}

func (l *life) killLeader() {
	order := l.leaderLast()
	l.crash(order[2], order[0])
	order[2].start()
}

// crash kills a member, and waits until another one and Prometheus report that.
func (l *life) crash(victim, witness *machine) {
	l.logf("    %s crashes", victim.name)
	victim.kill()
	witness.awaitFinding(func(f doctor.Finding) bool {
		return f.Check == "member" && strings.Contains(f.What, victim.name)
	})
	l.prometheus.awaitAlert("CleatMemberDown", fmt.Sprintf("instance=%q", victim.host+clientPort))
	l.prometheus.awaitAlert("CleatQuorumAtRisk", firstSite)
}

func (l *life) killMajority() {
	first, second, survivor := l.shuffled()
	l.logf("    %s survives", survivor.name)
	first.kill()
	second.kill()
	survivor.awaitFinding(isFault)
	l.agent.awaitFinding(isFault)
	l.prometheus.awaitAlert("CleatNoLeader", firstSite)
	first.start()
	second.start()
}

func (l *life) killAll() {
	for _, m := range l.members {
		m.kill()
	}
	l.awaitOutageReported()
	for _, m := range l.members {
		m.start()
	}
}

func (l *life) awaitOutageReported() {
	l.agent.awaitFinding(isFault)
	l.prometheus.awaitAlert("CleatAgentFault", `job="agent"`)
	l.prometheus.awaitAlert("CleatQuorumAtRisk", firstSite)
}

func (l *life) killFollow() {
	l.follow.kill()
	l.awaitLagReported()
	l.startFollow()
}

func (l *life) awaitLagReported() {
	l.site.awaitFinding(func(f doctor.Finding) bool { return f.Check == "follow" && isFault(f) })
	l.prometheus.awaitAlert("CleatFollowLag", `job="site"`)
}

// loseDisk relies on the cluster token, with which an empty machine replaces the member of its name.
func (l *life) loseDisk() {
	victim, witness, _ := l.shuffled()
	l.crash(victim, witness)
	victim.wipe()
	victim.start()
}

// replaceMachine follows "Replace a member", with a new machine at another address.
func (l *life) replaceMachine() {
	victim, witness, other := l.shuffled()
	l.crash(victim, witness)
	witness.ctl("member", "remove", victim.name)
	victim.wipe()
	victim.host = l.newHost()
	victim.configureMember(hashInterval)
	victim.join(witness)
	for _, m := range []*machine{witness, other} {
		m.configureMember(hashInterval)
		m.cleatd("reload")
	}
	l.publishAddresses()
	l.reconnectClients()
}

// corruptTables corrupts a running member. A short hash-interval stands for the day after which the
// next pass of the scrub is due.
func (l *life) corruptTables() {
	l.corrupt(func(m *machine) {
		l.await("the member has tables", func() error { return l.flipBits(m, "state/*.sst") })
		m.configureMember(time.Second)
		_, _, _ = l.try("root", m.program, "reload", "--config", m.settings()) // a read may have stopped it already
	})
}

func (l *life) corruptLog() {
	l.corrupt(func(m *machine) {
		m.stop()
		l.must(l.flipBits(m, "raft/wal/*.wal"))
		m.start()
	})
}

func (l *life) deleteLog() {
	l.corrupt(func(m *machine) {
		m.kill()
		l.must(os.RemoveAll(filepath.Join(m.dataDir(), "raft")))
		m.start()
	})
}

// corrupt applies a fault to a member, which must repair itself. Earlier repairs are reported for
// a day, so the report must be a new one.
func (l *life) corrupt(fault func(*machine)) {
	victim, witness, _ := l.shuffled()
	l.logf("    %s is corrupted", victim.name)
	id, known := victim.awaitLeader().GetMemberId(), witness.awaitLeader().findings
	repairs := l.prometheus.value(`max(cleat_repairs_recent{job="cleat"})`)
	l.corruptions++
	victim.mayExit.Store(true)
	fault(victim)
	victim.awaitStatus("it has repaired itself", func(r report) error {
		if r.GetMemberId() == id {
			return fmt.Errorf("it has its old ID, and the findings %v", r.findings)
		}
		return checkVoters(r)
	})
	victim.mayExit.Store(false)
	witness.awaitFinding(func(f doctor.Finding) bool {
		return f.Check == "repair" && strings.Contains(f.What, victim.name) && !slices.Contains(known, f)
	})
	l.prometheus.awaitAlert("CleatMemberRepaired", firstSite)
	l.prometheus.awaitSeries(fmt.Sprintf(`max(cleat_repairs_recent{job="cleat"}) > %v`, repairs))
	victim.configureMember(hashInterval)
	victim.cleatd("reload")
}

// flipBits flips a bit in the middle of each file that matches a pattern, not counting the zeros
// at its end. One file would not do: it may be obsolete, or be deleted before anything reads it.
func (l *life) flipBits(m *machine, pattern string) error {
	paths, _ := filepath.Glob(filepath.Join(m.dataDir(), pattern)) // the pattern is valid
	flipped := false
	for _, path := range paths {
		content, err := os.ReadFile(path)
		content = bytes.TrimRight(content, "\x00")
		if err != nil || len(content) == 0 { // the member has deleted it, or not written it yet
			continue
		}
		file, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			continue
		}
		middle := len(content) / 2
		_, err = file.WriteAt([]byte{content[middle] ^ 1}, int64(middle))
		l.must(err)
		l.must(file.Close())
		flipped = true
	}
	return require(flipped, "%s has no %s", m.name, pattern)
}
