// SPDX-License-Identifier: Apache-2.0

package members

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/ctl/top"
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
the member to recover is chosen. The line "quorum" says how many more voters may fail.
An agent shows its cluster, its users, and the member to which each is connected.

The exit code is 1 if there is a fault: something that is broken or soon will be.
Warnings can wait and do not change the exit code.

Example:
  cleatctl status`,
		Action: connect.Action(output.AdminFormats, chooseStatusDialer, showStatus),
	}
}

func showStatus(ctx context.Context, s *connect.Session) error {
	status, err := s.Admin().Status(ctx, &admin.StatusRequest{Members: true})
	if err != nil {
		return fmt.Errorf("get the status: %w", explainNoStatus(err))
	}
	now := time.Now()
	advice := doctor.Advise(status, now)
	object, err := output.ProtoJSON(status).With("todo", append(doctor.Findings{}, advice...)) // [] instead of null
	if err != nil {
		return err
	}
	if len(status.GetMembers()) > 0 {
		object["mayFail"] = fmt.Append(nil, mayFail(status))
	}
	width := terminal.Width(s.CLI.App.Writer)
	if err := s.Out.Print(output.Result{
		JSON:   object,
		Simple: func(p *output.Printer) { printClusterStatus(p, status, advice, now, width) },
	}); err != nil {
		return err
	}
	return advice.Err()
}

func explainNoStatus(err error) error {
	if grpcstatus.Code(err) != codes.Unimplemented {
		return err
	}
	return cmdline.Explained(fmt.Errorf("%w: the member is older than cleatctl, or no cleat member: use its Unix socket, or cleatctl endpoint status --cluster", err))
}

func printClusterStatus(p *output.Printer, s *admin.StatusResponse, advice doctor.Findings, now time.Time, width int) {
	var text strings.Builder
	whole := &output.Printer{Out: bufio.NewWriter(&text)}
	switch {
	case s.GetWaiting() != nil:
		printWaiting(whole, s, now)
	case s.GetAgent() != nil:
		printAgent(whole, s, now)
	default:
		printMemberTable(p, s, width)
		printLocalMember(whole, s, now)
	}
	printAdvice(whole, advice)
	_ = whole.Out.Flush() // memory does not fail
	for line := range strings.Lines(text.String()) {
		p.Lines(terminal.Wrap(strings.TrimSuffix(line, "\n"), width))
	}
}

func printMemberTable(p *output.Printer, s *admin.StatusResponse, width int) {
	if len(s.GetMembers()) == 0 { // the member is older than this program
		return
	}
	rows := [][]string{{"MEMBER", "ID", "ROLE", "REACHED", "VERSION", "BEHIND", "DATABASE", "DISK FREE"}}
	leaderless := s.GetRaft().GetLeader() == 0
	if leaderless {
		rows[0] = append(rows[0], "LOG ENDS AT")
	}
	for _, m := range s.GetMembers() {
		row := []string{cmp.Or(m.GetName(), m.GetAddress()), hexid.Short(m.GetId()), top.Role(s, m)}
		if own := m.GetStatus(); own == nil {
			row = append(row, "NO", "?", "?", "?", "?")
		} else {
			reached := "yes"
			if m.GetId() == s.GetMemberId() {
				reached = "this one"
			}
			row = append(row, reached, own.GetVersion(), humanize.Comma(s.Unapplied(own)),
				humanize.Bytes(uint64(own.GetDatabase().GetSize())), humanize.Bytes(own.GetSpace().GetFree()))
		}
		if leaderless {
			row = append(row, memberLogEnd(m))
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows[1:], func(a, b []string) int { return strings.Compare(a[0], b[0]) })
	p.Lines(terminal.Table(rows, width, false))
	p.Linef("")
}

// mayFail returns how many more voters may fail, and is negative without a quorum. The member that
// has the turn counts as down.
func mayFail(s *admin.StatusResponse) int {
	q := s.Quorum()
	if q.Margin() < 0 {
		return q.Margin()
	}
	return max(q.Margin(currentTurn(s).GetMember()), 0)
}

func quorumState(s *admin.StatusResponse) string {
	q := s.Quorum()
	ready := fmt.Sprintf("%d of %d voters ready", len(q.Ready), q.Voters)
	if q.Voters == 1 {
		ready = fmt.Sprintf("%d of 1 voter ready", len(q.Ready))
	}
	if slices.Contains(q.Ready, currentTurn(s).GetMember()) {
		ready += ", 1 in maintenance"
	}
	switch n := mayFail(s); {
	case n < 0:
		return fmt.Sprintf("%s; writes need %d", ready, q.Majority())
	case n == 0:
		return ready + "; no more may fail"
	default:
		return fmt.Sprintf("%s; %d more may fail", ready, n)
	}
}

// currentTurn returns the turn for maintenance, or nil. The leader's copy is the newest.
func currentTurn(s *admin.StatusResponse) *admin.Turn {
	if turn := s.Member(s.GetRaft().GetLeader()).GetStatus().GetTurn(); turn != nil {
		return turn
	}
	return s.GetTurn()
}

func turnState(s *admin.StatusResponse, turn *admin.Turn) string {
	age := turn.GetAge().AsDuration().Round(time.Second)
	text := fmt.Sprintf("%s has had the turn for %v", s.MemberName(turn.GetMember()), age)
	holder := s.Member(turn.GetMember()).GetStatus()
	if holder == nil {
		return text + ": it is not back yet"
	}
	if remains := holder.GetTurn().GetRemains(); remains != "" {
		return text + ": " + remains
	}
	return text
}

// isNetworkUnrestricted reports whether any member accepts clients from other machines while
// authentication is off.
func isNetworkUnrestricted(s *admin.StatusResponse) bool {
	reports := func(m *admin.MemberStatus) bool { return m.GetStatus().GetUnrestrictedNetwork() }
	return s.GetUnrestrictedNetwork() || slices.ContainsFunc(s.GetMembers(), reports)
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
		return "not scheduled on this member: set backup-to or continuous-backup-to"
	}
	text := "none yet"
	if b.GetNewest() != nil {
		text = "newest " + humanize.RelTime(b.GetNewest().AsTime(), now, "ago", "from now")
	} else if why := s.GetBackupFailure(); why != "" {
		return backupTarget(b.GetEvery().AsDuration(), b.GetTo()) + "; the newest is unknown: " + why
	}
	return text + ", " + backupTarget(b.GetEvery().AsDuration(), b.GetTo())
}

func continuousState(c *admin.ContinuousBackup, hasLeader bool) string {
	text := "continuous, " + backupTarget(c.GetEvery().AsDuration(), c.GetTo())
	if c.GetRevision() == 0 && c.GetFailure() != "" { // the target may have anything
		return text + "; what can be restored is unknown: " + c.GetFailure()
	}
	if c.GetRevision() == 0 { // also while the member waits for its first listing
		return text + "; no restorable moment is known yet"
	}
	if !hasLeader { // the other members may accept writes
		return fmt.Sprintf("%s; it has at least revision %d", text, c.GetRevision())
	}
	return fmt.Sprintf("%s; %s of writes would be lost now", text, c.GetExposure().AsDuration().Round(time.Second))
}

func backupTarget(interval time.Duration, to string) string {
	every := interval.String()
	for _, zero := range []string{"m0s", "h0m"} {
		if strings.HasSuffix(every, zero) {
			every = every[:len(every)-2]
		}
	}
	if to == "" {
		return "every " + every
	}
	return "every " + every + " to " + to
}

func printAdvice(p *output.Printer, findings doctor.Findings) {
	if len(findings) == 0 {
		p.Linef("\nNo problems found.")
		return
	}
	p.Linef("\nProblems:")
	for _, each := range findings {
		p.Linef("  %-8s %s", each.Grade, each)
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

func memberLogEnd(m *admin.MemberStatus) string {
	if c := m.GetCorrupt(); c != nil {
		return logEnd(&admin.Raft{LastTerm: c.GetLastTerm(), LastIndex: c.GetLastIndex()}) + " (corrupt)"
	}
	return logEnd(m.GetStatus().GetRaft())
}

func logEnd(r *admin.Raft) string {
	if r.GetLastIndex() == 0 {
		return "?"
	}
	return fmt.Sprintf("term %d, index %d", r.GetLastTerm(), r.GetLastIndex())
}

func diskSpace(s *admin.Space) string {
	text := fmt.Sprintf("%s free, writes stop below %s", humanize.Bytes(s.GetFree()), humanize.Bytes(s.GetReserve()))
	if !s.GetOk() {
		text += ": WRITES ARE REFUSED, see below"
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
	raised := output.Map(s.GetAlarms(), func(a *admin.Alarm) string {
		return a.GetType() + " on " + s.MemberName(a.GetMember())
	})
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
		missing := output.Map(key.GetWaiting(), func(id uint64) string { return s.MemberName(id) })
		text += ", not yet on " + strings.Join(missing, ", ")
	}
	return text
}

// chooseStatusDialer chooses the member that status and top ask.
func chooseStatusDialer(c *cli.Context) (connect.Dialer, error) {
	traces := []string{"/var/lib/cleat", "/etc/cleat/cleatd.toml"}
	for _, socket := range cmdline.SocketPaths() {
		traces = append(traces, filepath.Dir(socket))
	}
	return statusDialer(c, traces, connect.ChooseSocket)
}

// statusDialer uses the local member if the machine has one, even if it is down: monitoring
// relies on that failure. traces are the files that a stopped member leaves.
func statusDialer(c *cli.Context, traces []string, local func(*cli.Context) (connect.Dialer, error)) (connect.Dialer, error) {
	if cmdline.SourceOf(c, "endpoints") == cmdline.FromCommandLine || cmdline.SourceOf(c, "context") == cmdline.FromCommandLine {
		return connect.Choose(c)
	}
	if c.String("socket") != "" {
		return local(c)
	}
	if _, hasMember := connect.FindSocket(traces); !hasMember {
		d, err := connect.Choose(c)
		switch {
		case err == nil && d.Context != "":
			terminal.Note(c, "no member on this machine: using context %s", d.Context)
		case err == nil:
			terminal.Note(c, "no member on this machine: using %s", strings.Join(d.Endpoints, ","))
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
		if err = connect.TryConnect(c.Context, d.Socket); err == nil {
			return d, nil
		}
		err = connect.ExplainSocket(d.Socket, err)
	}
	return connect.Dialer{}, fmt.Errorf("%w; to ask the cluster that you are logged in to, add --context %s", err, name)
}

func printWaiting(p *output.Printer, s *admin.StatusResponse, now time.Time) {
	p.Linef("machine       %s, waiting", s.GetName())
	p.Linef("version       %s, up %s", s.GetVersion(), now.Sub(s.GetStarted().AsTime()).Round(time.Second))
	p.Linef("listeners     %s", listeners(s.GetDoors()))
}

func printAgent(p *output.Printer, s *admin.StatusResponse, now time.Time) {
	of := "a cluster that it has not reached yet"
	if s.GetClusterId() != 0 {
		of = fmt.Sprintf("cluster %x", s.GetClusterId())
	}
	p.Linef("agent         %s, of %s", s.GetName(), of)
	p.Linef("version       %s, up %s", s.GetVersion(), now.Sub(s.GetStarted().AsTime()).Round(time.Second))
	p.Linef("listeners     %s", listeners(s.GetDoors()))
	for _, u := range s.GetAgent().GetUsers() {
		to := "NOT CONNECTED"
		if u.GetConnected() {
			to = fmt.Sprintf("connected to %s (%s)", u.GetMember(), u.GetAddress())
		}
		p.Linef("\nuser          %s, %s", u.GetName(), to)
		p.Linef("certificate   %s", validity(u.GetCertificate().GetNotAfter().AsTime(), now))
		var who []string
		for _, a := range s.GetAgent().GetAccess() {
			if a.GetUser() == u.GetName() {
				who = append(who, a.GetWho())
			}
		}
		p.Linef("used by       %s", strings.Join(who, ", "))
	}
}
