// SPDX-License-Identifier: Apache-2.0

//go:build linux

package ctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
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

Examples:
  cleatctl top
  cleatctl top --once --json`,
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "interval", Value: time.Second, Usage: "Update every `DURATION`"},
			&cli.BoolFlag{Name: "once", Usage: "Print one report and exit"},
		},
		Action: withoutArguments(showTop),
	}
}

func showTop(c *cli.Context) error {
	if c.Duration("interval") < 100*time.Millisecond {
		return usageErrorf("--interval %s is too short: use 100ms or more", c.Duration("interval"))
	}
	s, err := openSession(c, adminFormats, chooseStatusDialer)
	if err != nil {
		return err
	}
	defer s.Close()
	ctx, stop := signal.NotifyContext(c.Context, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	defer stop()
	in, _ := c.App.Reader.(*os.File)
	out, _ := c.App.Writer.(*os.File)
	if c.Bool("once") || s.out.format == jsonFormat || !isTerminal(c.App.Reader) || !isTerminal(c.App.Writer) {
		return s.reports(ctx, s.printReport)
	}
	screen, err := top.OpenScreen(ctx, in, out, stop)
	if err != nil {
		return err
	}
	return errors.Join(s.reports(ctx, func(r top.Report, err error) error {
		status := ""
		if err != nil {
			status = "last update failed: " + withoutGRPCCode(err.Error())
		}
		return screen.Draw(append(r.Fit(terminalWidth(out)), "", "press q to quit", status))
	}), screen.Close())
}

func (s *session) printReport(r top.Report, err error) error {
	if err != nil {
		return err
	}
	return s.out.print(printable{json: r, simple: func(p *printer) {
		p.lines(r.Fit(terminalWidth(s.c.App.Writer)))
		p.linef("")
	}})
}

// reports calls show once per interval until ctx is done. If a sample fails, show
// gets the previous report with the error. The first sample must not fail.
func (s *session) reports(ctx context.Context, show func(top.Report, error) error) error {
	before, err := s.sample(ctx)
	if err != nil {
		return err
	}
	report := before.Since(before)
	interval := time.NewTicker(s.c.Duration("interval"))
	defer interval.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-interval.C:
		}
		now, err := s.sample(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err == nil {
			report, before = now.Since(before), now
		}
		if err := show(report, err); err != nil || s.c.Bool("once") {
			return err
		}
	}
}

func (s *session) sample(ctx context.Context) (top.Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, s.c.Duration("command-timeout"))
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
