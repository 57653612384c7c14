// SPDX-License-Identifier: Apache-2.0

//go:build linux

package ctl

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

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/internal/activity"
	"github.com/cleatd/cleat/ctl/layout"
	"github.com/cleatd/cleat/ctl/top"
)

func topCommand() *cli.Command {
	return &cli.Command{
		Name:  "top",
		Usage: "Show live request rates and resource use of all members",
		Description: `One member asks the others; it is chosen as for cleatctl status. In a terminal the
display updates until q or Ctrl-C is pressed; otherwise one report follows the other.
With --json each report is one line.

Rates are per second over the last interval. P50 and P99 are the latencies that 50 %
and 99 % of the requests, or of the log's fsyncs, did not exceed. BEHIND is the number
of log entries that a member has not applied yet.

Administrators have more views: the busiest clients, the most written and read prefixes,
and recent requests of 100 ms or more. In a terminal, a view's first letter selects it.

Examples:
  cleatctl top
  cleatctl top --view clients
  cleatctl top --once --json`,
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "interval", Value: time.Second, Usage: "Update every `DURATION`"},
			&cli.StringFlag{Name: "view", Value: membersView, Usage: "Show `VIEW`: " + strings.Join(topViews, ", ")},
			&cli.BoolFlag{Name: "once", Usage: "Print one report and exit"},
		},
		Action: withoutArguments(showTop),
	}
}

func showTop(c *cli.Context) error {
	if c.Duration("interval") < 100*time.Millisecond {
		return usageErrorf("--interval %s is too short: use 100ms or more", c.Duration("interval"))
	}
	if !slices.Contains(topViews, c.String("view")) {
		return usageErrorf("--view %q is unknown: use one of %s", c.String("view"), strings.Join(topViews, ", "))
	}
	return withConnection(c, adminFormats, chooseStatusDialer, runTop)
}

func runTop(ctx context.Context, s *session) error {
	c := s.c
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	defer stop()
	t := &topDisplay{session: s, view: c.String("view")}
	if c.Bool("once") || s.out.format == jsonFormat || !isTerminal(c.App.Reader) || !isTerminal(c.App.Writer) {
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
	*session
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
	interval := time.NewTicker(t.c.Duration("interval"))
	defer interval.Stop()
	for {
		select {
		case <-ctx.Done():
		case <-interval.C:
			err = t.update(ctx)
		case key := <-keys:
			if t.switchView(key) {
				err = t.update(ctx)
				interval.Reset(t.c.Duration("interval"))
			}
		}
		if ctx.Err() != nil {
			return nil
		}
		if err := show(err); err != nil || t.c.Bool("once") {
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
		now, err := t.sample(ctx)
		if err == nil {
			t.members, t.metrics = now.Since(t.metrics), now
		}
		return err
	}
	ctx, cancel := withTimeout(ctx, t.c)
	defer cancel()
	now, err := activity.Collect(ctx, t.ActiveConnection())
	if err == nil {
		t.activity, t.counters = now.Since(t.counters), now
	}
	return err
}

// page returns the view as JSON and as text. A height of 0 means no limit.
func (t *topDisplay) page(height int) (any, []string) {
	width := terminalWidth(t.c.App.Writer)
	if t.view == membersView {
		return t.members, t.members.Fit(width)
	}
	return activityPage(t.activity, t.view, width, height)
}

func (t *topDisplay) print(err error) error {
	if err != nil {
		return err
	}
	report, lines := t.page(0)
	return t.out.print(printable{json: report, simple: func(p *printer) { p.lines(append(lines, "")) }})
}

func (t *topDisplay) draw(screen *top.Screen, err error) error {
	footer := []string{"", "press q to quit; views: m members, c clients, w writes, r reads, s slow"}
	if err != nil {
		footer = append(footer, layout.Wrap("last update failed: "+withoutGRPCCode(err.Error()), terminalWidth(t.c.App.Writer))...)
	}
	_, height, _ := term.GetSize(int(t.c.App.Writer.(*os.File).Fd())) // 0 if unknown
	_, lines := t.page(max(1, cmp.Or(height, 24)-len(footer)))
	return screen.Draw(append(lines, footer...))
}

func (s *session) sample(ctx context.Context) (top.Sample, error) {
	ctx, cancel := withTimeout(ctx, s.c)
	defer cancel()
	status, err := s.admin().Status(ctx, &admin.StatusRequest{Members: true, Metrics: top.Metrics()})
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
