// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"slices"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cleatd/cleat/admin"
)

// upgrade installs the current version on each machine. If the members have it already, they first
// go back to the previous one, provided that the data format allows a downgrade.
func (l *life) upgrade() {
	first := l.members[0]
	first.ctl("backup", "now")
	if first.program == l.cleatd() && first.awaitLeader().GetDataFormat().GetCurrent() == l.oldestFormat {
		l.installOnMembers(l.previous())
		l.count("downgrades", 1)
	}
	for _, m := range []*machine{l.agent, l.site} {
		if m.program != l.cleatd() {
			m.reinstall(l.cleatd())
		}
	}
	l.installOnMembers(l.cleatd())
}

func (l *life) installOnMembers(program string) {
	for _, m := range l.leaderLast() {
		m.reinstall(program)
		m.awaitStatus("only the versions differ", func(r report) error { return l.checkMember(r, "version") })
	}
}

func (m *machine) reinstall(program string) {
	m.stop()
	m.program = program
	m.start()
}

// rotate follows "Rotate the CA". The clients of the outside CA need nothing.
func (l *life) rotate(what string) {
	l.beginRotation(what)
	l.finishRotation()
}

// beginRotation runs the first step, after it has finished an earlier rotation. The rest can take
// months, so other events happen meanwhile.
func (l *life) beginRotation(what string) {
	if l.rotating {
		l.finishRotation()
	}
	m, _, _ := l.shuffled()
	m.ctl("ca", "rotate", what, "--no-wait")
	l.rotating = true
	m.awaitIssuing()
}

// awaitIssuing waits until the new CA issues certificates, and all members have one.
func (m *machine) awaitIssuing() {
	m.life.await("the rotation is at the step issuing", func() error {
		var status admin.CAStatusResponse
		m.life.must(protojson.Unmarshal([]byte(m.ctl("ca", "status", "--json")), &status))
		r := status.GetRotation()
		behind := slices.ContainsFunc(r.GetMembers(), func(m *admin.CAMember) bool { return !m.GetMoved() })
		return require(r.GetStep() == "issuing" && !behind, "it is at %v", r)
	})
}

func (l *life) finishRotation() {
	m, _, _ := l.shuffled()
	m.awaitIssuing()
	for _, home := range []string{"app", "follow"} {
		l.run(home, l.cleatctl(), "renew", "--all", "--force")
	}
	l.prometheus.issueCertificate("--force")
	l.logAgentIn()
	m.ctl("ca", "rotate", "--finish", "--force")
	l.rotating = false
	// The old CA's certificates are invalid now, so they would not show a lost revocation.
	l.revokeCertificates()
}
