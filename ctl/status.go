// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	"golang.org/x/term"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cluster"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/layout"
	"github.com/cleatd/cleat/internal/hexid"
)

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "Show the state of the cluster and what to do about problems",
		Description: `One member asks the others. If this machine has a member, it is that one, and the
command fails while it is down; --context or --endpoints selects another. Other machines
use the current context. Over the network, paths, listeners and the cluster key are not
shown or checked.

REACHED shows whether a member responded, and BEHIND how many log entries it has not
applied yet. Without a leader, LOG ENDS AT shows each member's last log entry, by which
the member to recover is chosen. An agent shows its cluster, its users, and the member
to which each is connected.

The exit code is 1 if there is a fault: something that is broken or soon will be.
Warnings can wait and do not change the exit code.

Example:
  cleatctl status`,
		Action: sessionAction(adminFormats, chooseStatusDialer, showStatus),
	}
}

func showStatus(ctx context.Context, s *session) error {
	status, err := s.admin().Status(ctx, &admin.StatusRequest{Members: true})
	if err != nil {
		return fmt.Errorf("get the status: %w", explainNoStatus(err))
	}
	now := time.Now()
	advice := doctor.Advise(status, now)
	object, err := protoJSON(status).with("todo", append(doctor.Findings{}, advice...)) // [] instead of null
	if err != nil {
		return err
	}
	width := terminalWidth(s.c.App.Writer)
	if err := s.out.print(printable{
		json:   object,
		simple: func(p *printer) { p.clusterStatus(status, advice, now, width) },
	}); err != nil {
		return err
	}
	return advice.Err()
}

func explainNoStatus(err error) error {
	if grpcstatus.Code(err) != codes.Unimplemented {
		return err
	}
	return explained(fmt.Errorf("%w: the member is older than cleatctl, or no cleat member: use its Unix socket, or cleatctl endpoint status --cluster", err))
}

// terminalWidth returns the number of columns, or 0 if to is no terminal: scripts get
// each line whole.
func terminalWidth(to io.Writer) int {
	if !isTerminal(to) {
		return 0
	}
	width, _, _ := term.GetSize(int(to.(*os.File).Fd())) // 0 if unknown
	return cmp.Or(width, standardWidth)
}

const standardWidth = 80

func (p *printer) clusterStatus(s *admin.StatusResponse, advice doctor.Findings, now time.Time, width int) {
	var text strings.Builder
	whole := &printer{out: bufio.NewWriter(&text)}
	if s.GetAgent() != nil {
		whole.agent(s, now)
	} else {
		p.memberTable(s, width)
		whole.localMember(s, now)
	}
	whole.advice(advice)
	_ = whole.out.Flush() // memory does not fail
	for line := range strings.Lines(text.String()) {
		p.lines(layout.Wrap(strings.TrimSuffix(line, "\n"), width))
	}
}

func (p *printer) memberTable(s *admin.StatusResponse, width int) {
	if len(s.GetMembers()) == 0 { // the member is older than this program
		return
	}
	rows := [][]string{{"MEMBER", "ID", "ROLE", "REACHED", "VERSION", "BEHIND", "DATABASE", "DISK FREE"}}
	leaderless := s.GetRaft().GetLeader() == 0
	if leaderless {
		rows[0] = append(rows[0], "LOG ENDS AT")
	}
	for _, m := range s.GetMembers() {
		row := []string{cmp.Or(m.GetName(), m.GetAddress()), hexid.Short(m.GetId()), cluster.Role(s, m)}
		if own := m.GetStatus(); own == nil {
			row = append(row, "NO", "?", "?", "?", "?")
		} else {
			reached := "yes"
			if m.GetId() == s.GetMemberId() {
				reached = "this one"
			}
			row = append(row, reached, own.GetVersion(), humanize.Comma(cluster.Lag(s, own)),
				humanize.Bytes(uint64(own.GetDatabase().GetSize())), humanize.Bytes(own.GetSpace().GetFree()))
		}
		if leaderless {
			row = append(row, logEnd(m.GetStatus().GetRaft()))
		}
		rows = append(rows, row)
	}
	p.lines(layout.Table(rows, width, false))
	p.linef("")
}

// localMember prints the status of the connected member, one subject per line.
func (p *printer) localMember(s *admin.StatusResponse, now time.Time) {
	p.linef("member        %s, ID %x, cluster %x", s.GetName(), s.GetMemberId(), s.GetClusterId())
	p.linef("version       %s, up %s", s.GetVersion(), now.Sub(s.GetStarted().AsTime()).Round(time.Second))
	p.linef("raft          %s, term %d, applied %d of %d", raftRole(s), s.GetRaft().GetTerm(), s.GetRaft().GetApplied(), s.GetRaft().GetCommit())
	if s.GetRaft().GetLastIndex() > 0 {
		p.linef("log           ends at %s", logEnd(s.GetRaft()))
	}
	d := s.GetDatabase()
	compacted := "never compacted"
	if d.GetCompacted() >= 0 {
		compacted = fmt.Sprintf("compacted up to %d", d.GetCompacted())
	}
	if s.GetRaft().GetReplaying() {
		compacted += "; MAY BE OUTDATED: the log is not replayed yet"
	}
	p.linef("revision      %d, %s", d.GetRevision(), compacted)
	if d.GetSource() != 0 {
		lag := "an unknown lag"
		if d.GetSourceLag() != nil {
			lag = "a lag of at most " + (d.GetSourceLag().AsDuration().Truncate(time.Second) + time.Second).String()
		}
		p.linef("follows       cluster %x with %s, and refuses writes until cleatctl follow --take-over", d.GetSource(), lag)
	}
	quota := "no quota"
	if d.GetQuota() != 0 {
		quota = "quota " + humanize.Bytes(uint64(d.GetQuota()))
	}
	p.linef("database      %s, %s in use, %s", humanize.Bytes(uint64(d.GetSize())), humanize.Bytes(uint64(d.GetSizeInUse())), quota)
	p.linef("disk          %s", diskSpace(s))
	for _, k := range s.GetKept() {
		until := "until cleatctl kept delete " + k.GetName()
		if k.GetTemporary() {
			until = "until this member has caught up"
		}
		p.linef("kept          %s, %s of a former member, %s", k.GetPath(), humanize.Bytes(uint64(k.GetBytes())), until)
	}
	if !s.GetPartial() {
		p.linef("listeners     %s", listeners(s.GetDoors()))
	}
	p.linef("alarms        %s", alarmNames(s))
	for _, certificate := range s.GetCertificates() {
		p.linef("certificate   %s, %s", certificate.GetKind(), validity(certificate.GetNotAfter().AsTime(), now))
	}
	if key := s.GetClusterKey(); key != nil {
		p.linef("cluster key   %s", clusterKeyState(s, key))
	}
	p.linef("backups       %s", backupState(s, now))
	if s.GetPartial() {
		p.linef("not checked   cluster key, CA rotation, kept data: use the Unix socket")
	}
}

// backupState describes the backups of the connected member, or names those that make some.
func backupState(s *admin.StatusResponse, now time.Time) string {
	b := s.GetBackups()
	if b == nil {
		return "not reported by this version of cleatd: see cleatctl backup list"
	}
	if b.GetEvery() == nil {
		var others []string
		for _, m := range s.GetMembers() {
			if m.GetStatus().GetBackups().GetEvery() != nil {
				others = append(others, m.GetName())
			}
		}
		if len(others) > 0 {
			return "scheduled on " + strings.Join(others, ", ") + ", not on this member"
		}
		return "not scheduled on this member: set backup-to"
	}
	text := "none yet"
	if b.GetNewest() != nil {
		text = "newest " + humanize.RelTime(b.GetNewest().AsTime(), now, "ago", "from now")
	}
	every := b.GetEvery().AsDuration().String()
	for _, zero := range []string{"m0s", "h0m"} {
		if strings.HasSuffix(every, zero) {
			every = every[:len(every)-2]
		}
	}
	if text += ", every " + every; b.GetTo() != "" {
		text += " to " + b.GetTo()
	}
	return text
}

func (p *printer) advice(findings doctor.Findings) {
	if len(findings) == 0 {
		p.linef("\nNo problems found.")
		return
	}
	p.linef("\nProblems:")
	for _, each := range findings {
		p.linef("  %-8s %s", each.Grade, each)
	}
}

func raftRole(s *admin.StatusResponse) string {
	switch s.GetRaft().GetLeader() {
	case 0:
		return "no leader: writes wait for a quorum"
	case s.GetMemberId():
		return "leader"
	}
	role := "follower"
	if s.GetRaft().GetLearner() {
		role = "learner"
	}
	return fmt.Sprintf("%s of %x", role, s.GetRaft().GetLeader())
}

func logEnd(r *admin.Raft) string {
	if r.GetLastIndex() == 0 {
		return "?"
	}
	return fmt.Sprintf("term %d, index %d", r.GetLastTerm(), r.GetLastIndex())
}

func diskSpace(own *admin.StatusResponse) string {
	s := own.GetSpace()
	text := fmt.Sprintf("%s free, writes stop below %s", humanize.Bytes(s.GetFree()), humanize.Bytes(s.GetReserve()))
	if !s.GetOk() {
		text += ": WRITES ARE REFUSED; " + doctor.SpaceAdvice(own)
	}
	return text
}

func listeners(d *admin.Doors) string {
	var open []string
	for _, each := range [][2]string{{"socket", d.GetSocket()}, {"client", d.GetClient()}, {"peer", d.GetPeer()}, {"ca", d.GetCa()}, {"agent", d.GetAgent()}} {
		if each[1] != "" {
			open = append(open, each[0]+" "+each[1])
		}
	}
	return strings.Join(open, ", ")
}

func alarmNames(s *admin.StatusResponse) string {
	raised := mapped(s.GetAlarms(), func(a *admin.Alarm) string { return a.GetType() + " on " + cluster.Name(s, a.GetMember()) })
	return cmp.Or(strings.Join(raised, ", "), "none")
}

func validity(end, now time.Time) string {
	if end.Before(now) {
		return "EXPIRED on " + end.Format(time.RFC3339)
	}
	return fmt.Sprintf("valid until %s (%s)", end.Format(time.RFC3339), humanize.RelTime(now, end, "from now", "ago"))
}

func clusterKeyState(s *admin.StatusResponse, key *admin.ClusterKey) string {
	text := key.GetId()
	switch {
	case key.GetLocked() != "":
		text += ", LOCKED: this member cannot issue certificates"
	case key.GetCredential():
		text += ", systemd credential"
	default:
		text += ", on disk"
	}
	if key.GetExported() {
		text += ", exported"
	} else {
		text += ", never exported"
	}
	switch {
	case key.GetNext() != "":
		text += "; rotation to " + key.GetNext() + " is incomplete, continue it with cleatctl ca key rotate"
	case key.GetPrevious() != "" && key.GetPrevious() == key.GetId():
		text += "; replaced by a new key"
	case key.GetPrevious() != "":
		text += "; replaces " + key.GetPrevious()
	}
	if len(key.GetWaiting()) > 0 {
		missing := mapped(key.GetWaiting(), func(id uint64) string { return cluster.Name(s, id) })
		text += ", not yet on " + strings.Join(missing, ", ")
	}
	return text
}

// chooseStatusDialer chooses the member that status and top ask.
func chooseStatusDialer(c *cli.Context) (dialer, error) {
	traces := []string{"/var/lib/cleat", "/etc/cleat/cleatd.toml"}
	for _, socket := range socketPaths() {
		traces = append(traces, filepath.Dir(socket))
	}
	return statusDialer(c, traces, chooseSocketDialer)
}

// statusDialer uses the local member if the machine has one, even if it is down: monitoring
// relies on that failure. traces are the files that a stopped member leaves.
func statusDialer(c *cli.Context, traces []string, local func(*cli.Context) (dialer, error)) (dialer, error) {
	if sourceOf(c, "endpoints") == fromCommandLine || sourceOf(c, "context") == fromCommandLine {
		return chooseDialer(c)
	}
	if c.String("socket") != "" {
		return local(c)
	}
	if _, hasMember := findSocket(traces); !hasMember {
		d, err := chooseDialer(c)
		switch {
		case err == nil && d.context != "":
			note(c, "no member on this machine: using context %s", d.context)
		case err == nil:
			note(c, "no member on this machine: using %s", strings.Join(d.endpoints, ","))
		}
		return d, err
	}
	d, err := local(c)
	name := c.String("context")
	if name == "" {
		name, _ = client.CurrentContext() // only for the hint
	}
	if name == "" {
		return d, err
	}
	if err == nil {
		if err = tryConnect(c.Context, d.socket); err == nil {
			return d, nil
		}
		err = explainSocket(d.socket, err)
	}
	return dialer{}, fmt.Errorf("%w; to ask the cluster that you are logged in to, add --context %s", err, name)
}
