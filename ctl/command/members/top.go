// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/activity"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/ctl/top"
)

func topCommand() *cli.Command {
	return &cli.Command{
		Name:      "top",
		Usage:     "Show live request rates and resource use of all members",
		ArgsUsage: "[VIEW]",
		Description: `One member asks the others; it is chosen as for cleatctl status. In a terminal the
display updates until q or Ctrl-C is pressed; otherwise one report follows the other.
With --json each report is one line.

Rates are per second over the last interval. P50 and P99 are the latencies that 50 %
and 99 % of the requests, or of the log's fsyncs, did not exceed. BEHIND is the number
of log entries that a member has not applied yet. A last table has the quotas and rates,
and the users that are near their share of leases; without the role root, only your own.

Administrators have more views: the busiest clients, the most written and read prefixes,
and recent requests of 100 ms or more. In a terminal, a view's first letter selects it.

Examples:
  cleatctl top
  cleatctl top clients
  cleatctl top --once --json`,
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "interval", Value: time.Second, Usage: "Update every `DURATION`"},
			&cli.StringFlag{Name: "view", Value: membersView, Usage: "Show `VIEW`: " + strings.Join(topViews, ", ")},
			&cli.BoolFlag{Name: "once", Usage: "Print one report and exit"},
		},
		Action: showTop,
	}
}

func showTop(c *cli.Context) error {
	if c.NArg() == 1 && !c.IsSet("view") && slices.Contains(topViews, c.Args().First()) {
		_ = c.Set("view", c.Args().First()) // the flag exists and takes any text
	} else if c.NArg() > 0 {
		return cmdline.Errorf("top takes no argument but one view: %s", strings.Join(topViews, ", "))
	}
	if c.Duration("interval") < 100*time.Millisecond {
		return cmdline.Errorf("--interval %s is too short: use 100ms or more", c.Duration("interval"))
	}
	if !slices.Contains(topViews, c.String("view")) {
		return cmdline.Errorf("--view %q is unknown: use one of %s", c.String("view"), strings.Join(topViews, ", "))
	}
	return connect.WithConnection(c, output.AdminFormats, chooseStatusDialer, runTop)
}

func runTop(ctx context.Context, s *connect.Session) error {
	c := s.CLI
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	defer stop()
	t := &topDisplay{Session: s, view: c.String("view")}
	if c.Bool("once") || s.Out.Format == output.JSONFormat || !terminal.IsTerminal(c.App.Reader) || !terminal.IsTerminal(c.App.Writer) {
		return t.run(ctx, nil, t.print)
	}
	screen, err := top.OpenScreen(ctx, c.App.Reader.(*os.File), c.App.Writer.(*os.File), stop)
	if err != nil {
		return err
	}
	return errors.Join(t.run(ctx, screen.Keys(), func(err error) error { return t.draw(screen, err) }), screen.Close())
}

// topViews are selected by their first letters.
var topViews = []string{membersView, "clients", "writes", "reads", "slow"}

const membersView = "members"

// topDisplay samples only what its view needs, because the members view is not limited
// to administrators.
type topDisplay struct {
	*connect.Session
	view string

	// The last samples, and the reports up to them.
	metrics  top.Sample
	members  top.Report
	counters activity.Sample
	activity activity.Report
}

// run calls show once per interval and after a change of the view, until ctx is done. If
// a sample fails, show gets the error. The first sample must not fail.
func (t *topDisplay) run(ctx context.Context, keys <-chan byte, show func(error) error) error {
	err := t.update(ctx)
	if err != nil {
		return err
	}
	interval := time.NewTicker(t.CLI.Duration("interval"))
	defer interval.Stop()
	for {
		select {
		case <-ctx.Done():
		case <-interval.C:
			err = t.update(ctx)
		case key := <-keys:
			if t.switchView(key) {
				err = t.update(ctx)
				interval.Reset(t.CLI.Duration("interval"))
			}
		}
		if ctx.Err() != nil {
			return nil
		}
		if err := show(err); err != nil || t.CLI.Bool("once") {
			return err
		}
	}
}

// switchView reports whether the new view needs other samples.
func (t *topDisplay) switchView(key byte) bool {
	was := t.view
	if i := slices.IndexFunc(topViews, func(view string) bool { return view[0] == key }); i >= 0 {
		t.view = topViews[i]
	}
	if (was == membersView) == (t.view == membersView) {
		return false
	}
	t.metrics, t.counters = top.Sample{}, activity.Sample{} // or rates would span the time away
	return true
}

func (t *topDisplay) update(ctx context.Context) error {
	if t.view == membersView {
		now, err := sampleMetrics(ctx, t.Session)
		if err == nil {
			t.members, t.metrics = now.Since(t.metrics), now
		}
		return err
	}
	ctx, cancel := connect.WithTimeout(ctx, t.CLI)
	defer cancel()
	now, err := activity.Collect(ctx, t.ActiveConnection())
	if err == nil {
		t.activity, t.counters = now.Since(t.counters), now
	}
	return err
}

// page returns the view as JSON and as text. A height of 0 means no limit.
func (t *topDisplay) page(height int) (any, []string) {
	width := terminal.Width(t.CLI.App.Writer)
	if t.view == membersView {
		lines := t.members.Fit(width)
		if height > 0 {
			height = max(1, height-len(lines))
		}
		return t.members, append(lines, t.members.LimitLines(height)...)
	}
	return activityPage(t.activity, t.view, width, height)
}

func (t *topDisplay) print(err error) error {
	if err != nil {
		return err
	}
	report, lines := t.page(0)
	return t.Out.Print(output.Result{JSON: report, Simple: func(p *output.Printer) { p.Lines(append(lines, "")) }})
}

func (t *topDisplay) draw(screen *top.Screen, err error) error {
	footer := []string{"", "press q to quit; views: m members, c clients, w writes, r reads, s slow"}
	if err != nil {
		footer = append(footer, terminal.Wrap("last update failed: "+cmdline.WithoutGRPCCode(err.Error()), terminal.Width(t.CLI.App.Writer))...)
	}
	_, height, _ := term.GetSize(int(t.CLI.App.Writer.(*os.File).Fd())) // 0 if unknown
	_, lines := t.page(max(1, cmp.Or(height, 24)-len(footer)))
	return screen.Draw(append(lines, footer...))
}

func sampleMetrics(ctx context.Context, s *connect.Session) (top.Sample, error) {
	ctx, cancel := connect.WithTimeout(ctx, s.CLI)
	defer cancel()
	status, err := s.Admin().Status(ctx, &admin.StatusRequest{Members: true, Metrics: top.Metrics()})
	if err != nil {
		return top.Sample{}, fmt.Errorf("get the metrics: %w", explainNoStatus(err))
	}
	if len(status.GetMembers()) == 0 {
		return top.Sample{}, errors.New("get the metrics: the member does not report them: it is older than cleatctl, or has not joined yet")
	}
	sample, err := top.NewSample(status)
	if why, down := doctor.Outage(status); down {
		sample.Outage = why.String()
	}
	return sample, err
}

// activityPage returns one view's part of a report, and its text in at most height lines,
// unless that is 0. The last column is the one that a narrow screen may cut.
func activityPage(r activity.Report, view string, width, height int) (activity.Report, []string) {
	part := activity.Report{Time: r.Time, Missing: r.Missing}
	var title string
	var rows output.Table
	switch view {
	case "clients":
		part.Clients, title, rows = r.Clients, "clients", clientRows(r.Clients, r.Time)
	case "writes":
		part.Writes, title, rows = r.Writes, "written prefixes", prefixRows("WRITES/S", r.Writes, r.Time)
	case "reads":
		part.Reads, title, rows = r.Reads, "read prefixes", prefixRows("READS/S", r.Reads, r.Time)
	case "slow":
		part.Slow, title, rows = r.Slow, "slow requests", slowRows(r.Slow, r.Time)
	}
	if r.Time.IsZero() { // no sample has succeeded
		return part, nil
	}
	lines := []string{fmt.Sprintf("%s: %d, at %s", title, len(rows)-1, r.Time.Local().Format(time.TimeOnly))}
	for _, m := range r.Missing {
		lines = append(lines, terminal.Wrap(m.String(), width)...)
	}
	lines = append(lines, "")
	if height > 0 {
		rows = rows[:min(len(rows), max(1, height-len(lines)))]
	}
	return part, append(lines, terminal.Table(output.WithDashes(rows), 0, false)...)
}

func clientRows(clients []activity.ClientLoad, now time.Time) output.Table {
	rows := output.Table{strings.Fields("USER ADDRESS REQ/S IN/S OUT/S TOTAL IDLE WATCHES LEASES MEMBERS")}
	for _, c := range clients {
		row := append([]string{c.User, c.Address}, loadCells(c.Load, now)...)
		rows = append(rows, append(row, humanize.Comma(c.Watchers), humanize.Comma(c.Leases), strings.Join(c.Members, ",")))
	}
	if slices.ContainsFunc(clients, func(c activity.ClientLoad) bool { return c.Issuer != "" }) {
		rows[0] = append(rows[0], "ISSUER")
		for i, c := range clients {
			rows[i+1] = append(rows[i+1], c.Issuer)
		}
	}
	return rows
}

func prefixRows(rate string, prefixes []activity.PrefixLoad, now time.Time) output.Table {
	rows := output.Table{{rate, "IN/S", "OUT/S", "TOTAL", "IDLE", "PREFIX"}}
	for _, p := range prefixes {
		rows = append(rows, append(loadCells(p.Load, now), cmp.Or(p.Prefix, "(other)")))
	}
	return rows
}

func slowRows(requests []activity.SlowRequest, now time.Time) output.Table {
	rows := output.Table{strings.Fields("AGO TOOK CALL RESULT OUT USER ADDRESS MEMBER KEY")}
	for _, r := range requests {
		took := time.Duration(r.Seconds * float64(time.Second)).Round(time.Millisecond)
		rows = append(rows, []string{agoCell(r.Time, now), took.String(), r.Call, r.Result, humanize.IBytes(uint64(r.Sent)), r.User, r.Address, r.Member, r.Key})
	}
	return rows
}

func loadCells(l activity.Load, now time.Time) []string {
	rate := humanize.Comma(int64(l.Requests + 0.5))
	if l.Requests > 0 && l.Requests < 1 {
		rate = fmt.Sprintf("%.1g", l.Requests)
	}
	return []string{rate, humanize.IBytes(uint64(l.Received)), humanize.IBytes(uint64(l.Sent)), humanize.Comma(l.Total), agoCell(l.Last, now)}
}

func agoCell(then, now time.Time) string {
	if then.IsZero() {
		return ""
	}
	return output.SecondsCell(max(0, int64(now.Sub(then).Seconds())))
}
