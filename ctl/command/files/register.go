// SPDX-License-Identifier: Apache-2.0

package files

import (
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/register"
	"github.com/cleatd/cleat/ctl/terminal"
)

func registerCommand() *cli.Command {
	return &cli.Command{
		Name:      "register",
		Usage:     "Publish a service in DNS while it is healthy",
		ArgsUsage: "NAME ADDRESS",
		Description: `Keeps a DNS record of the service at ADDRESS, a HOST:PORT, while its check passes. The
etcd plugin of CoreDNS serves it: NAME.skydns.local has the addresses and ports of
all instances. The record is removed when the check fails or the command ends, and ends
with its lease when the machine dies.

The check is "tcp" (the service accepts connections), "http" or "https" (it answers with
a status below 400), a URL such as http://10.0.0.1:8080/health, or a command that exits
with 0.

Examples:
  cleatctl register web 10.0.0.1:8080
  cleatctl register db 10.0.0.1:5432 --check "pg_isready -h 10.0.0.1"`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "check", Value: "tcp", Usage: "Check the service with `CHECK`: tcp, http, https, a URL or a command"},
			&cli.DurationFlag{Name: "interval", Value: 5 * time.Second, Usage: "Check every `DURATION`"},
			&cli.DurationFlag{Name: "timeout", Value: 3 * time.Second, Usage: "A check that takes longer than `DURATION` has failed"},
			&cli.IntFlag{Name: "failures", Value: 2, Usage: "Remove the record after `N` failed checks in a row"},
			&cmdline.SecondsFlag{Name: "ttl", Value: 30, Usage: "Let the record expire `SECONDS` after the machine has died; resolvers may remember it as long"},
			&cli.StringFlag{Name: "domain", Value: register.DefaultDomain, Usage: "Publish NAME in `DOMAIN`, a zone of CoreDNS"},
			&cli.StringFlag{Name: "path", Value: register.DefaultPrefix, Usage: "Write below `PATH`, the setting path of CoreDNS' etcd plugin"},
			&cli.IntFlag{Name: "priority", DefaultText: "10", Usage: "Priority `N` in SRV records; clients use the lowest first"},
			&cli.IntFlag{Name: "weight", DefaultText: "equal shares", Usage: "Weight `N` in SRV records of the same priority"},
		},
		Action: registerService,
	}
}

func registerService(c *cli.Context) error {
	r, err := newRegistration(c)
	if err != nil {
		return err
	}
	s, err := connect.OpenLater(c)
	if err != nil {
		return err
	}
	defer s.Close()
	r.Store = s.Client
	report := func(registered bool, reason, text string) {
		now := registrationState{r.Record.Name, r.Record.Address(), r.Record.Key(), registered, reason}
		if err := s.Out.PrintOutcome(now, "%s %s at %s", text, r.Record.Name, r.Record.Address()); err != nil {
			terminal.Note(c, "%v", err)
		}
	}
	r.Added = func() { report(true, "", "Registered") }
	r.Removed = func(err error) {
		reason := ""
		if err != nil {
			reason = err.Error()
			cmdline.PrintError(c.App.ErrWriter, err)
		}
		report(false, reason, "Removed")
	}
	r.Failed = func(err error) { cmdline.PrintError(c.App.ErrWriter, err) }
	r.Warned = func(text string) { terminal.Note(c, "%s", text) }
	if r.Record.IsLocal() {
		terminal.Note(c, "only this machine can connect to %s: use its address in the network for others", r.Record.Host)
	}
	ctx, stop := connect.Interruptible(c)
	defer stop()
	return s.Stay(ctx, r.Run)
}

// registrationState is a change of the record in JSON.
type registrationState struct {
	Name       string `json:"name"`
	Address    string `json:"address"`
	Key        string `json:"key"`
	Registered bool   `json:"registered"`
	Reason     string `json:"reason,omitempty"` // why it was removed
}

func newRegistration(c *cli.Context) (*register.Registration, error) {
	if c.NArg() != 2 {
		return nil, cmdline.Errorf("register needs NAME and ADDRESS, such as web 10.0.0.1:8080")
	}
	record, err := register.NewRecord(c.Args().Get(0), c.String("domain"), c.Args().Get(1))
	if err != nil {
		return nil, cmdline.Errorf("%v", err)
	}
	record.Prefix, record.TTL, record.Priority, record.Weight = c.String("path"), c.Int("ttl"), nonzeroFlag(c, "priority"), nonzeroFlag(c, "weight")
	check, err := register.ParseCheck(c.String("check"), record)
	if err != nil {
		return nil, cmdline.Errorf("%v", err)
	}
	for name, least := range map[string]int{"ttl": 1, "failures": 1, "priority": 0, "weight": 0} {
		if c.Int(name) < least || c.Int(name) > 65535 {
			return nil, cmdline.Errorf("--%s %d is out of range: use %d to 65535", name, c.Int(name), least)
		}
	}
	for _, name := range []string{"interval", "timeout"} {
		if c.Duration(name) <= 0 {
			return nil, cmdline.Errorf("--%s %v is too short: use a duration such as 5s", name, c.Duration(name))
		}
	}
	return &register.Registration{
		Record: record, Check: check, Request: c.Duration("command-timeout"),
		Interval: c.Duration("interval"), Timeout: c.Duration("timeout"), Failures: c.Int("failures"),
	}, nil
}

// nonzeroFlag returns the priority or the weight. CoreDNS takes 0 for a missing
// number and uses its default, so the nearest that it publishes is 1.
func nonzeroFlag(c *cli.Context, name string) int {
	if !c.IsSet(name) || c.Int(name) != 0 {
		return c.Int(name)
	}
	terminal.Note(c, "CoreDNS cannot publish --%s 0: using 1", name)
	return 1
}
