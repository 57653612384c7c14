// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"text/tabwriter"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/usertext"
)

func doctorCommand() *cli.Command {
	return &cli.Command{
		Name:      "doctor",
		Usage:     "Diagnose problems of this machine and its member",
		ArgsUsage: "[FILE]",
		Description: `Checks the settings, data directory, disk, memory, open files, clock, certificates,
ports, socket, systemd units and the other members. It changes nothing, and also works
while the member is down. Run it as root for all checks. To measure the disk's latency
it writes to a temporary file in the data directory.

It checks the settings of the running member, or else those in --config. The exit code
is 1 if there is a fault; warnings do not change it.

With a FILE that contains a client's certificate and intermediates, it only says which
user the member takes it for, or why it refuses it.

Examples:
  cleatctl doctor
  cleatctl doctor app.crt
  cleatctl doctor --json`,
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:        "config",
				DefaultText: doctor.DefaultConfigFile + ", if it exists",
				Usage:       "Check the settings in `FILE`",
			},
		},
		Action: output.Action(output.AdminFormats, runDoctor),
	}
}

func runDoctor(c *cli.Context, out *output.Printer) error {
	if _, err := connect.ChooseSocket(c); err != nil && cmdline.SourceOf(c, "endpoints") == cmdline.FromCommandLine {
		return err
	}
	findings, err := diagnose(c)
	if err != nil {
		return err
	}
	if err := out.Print(output.Result{
		JSON: struct {
			Findings doctor.Findings `json:"findings"`
		}{findings},
		Simple: func(p *output.Printer) { printFindings(p, findings) },
	}); err != nil {
		return err
	}
	return findings.Err()
}

func diagnose(c *cli.Context) (findings doctor.Findings, err error) {
	if c.NArg() == 0 {
		return examiner(c)(c.Context), nil
	}
	text, err := usertext.ReadFileUpTo(c.Args().First(), usertext.MaxSmallFile)
	if c.NArg() > 1 || errors.Is(err, fs.ErrNotExist) {
		return nil, cmdline.Errorf("doctor takes no argument but one certificate's file, which %q is not",
			strings.Join(c.Args().Slice(), " "))
	}
	if err != nil {
		return nil, err
	}
	chain, err := certificate.ParsePEM(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.Args().First(), err)
	}
	var request admin.IdentifyCertificateRequest
	for _, cert := range chain {
		request.Der = append(request.Der, cert.Raw...)
	}
	err = connect.WithSocket(c, output.AnyFormat, func(ctx context.Context, member *connect.Session) error {
		response, err := admin.NewTrustClient(member.ActiveConnection()).IdentifyCertificate(ctx, &request)
		findings = doctor.Findings{certificateFinding(response, chain[0].IsCA)}
		return err
	})
	return findings, err
}

func certificateFinding(r *admin.IdentifyCertificateResponse, isCA bool) doctor.Finding {
	f := doctor.Finding{
		Check: "certificate",
		Grade: doctor.Fault,
		What:  "this member refuses " + usertext.Line(cmdline.WithoutPackageNames(r.GetRefusal())),
	}
	if r.GetRefusal() == "" {
		f.Grade = doctor.OK
		f.What = fmt.Sprintf("this member accepts it as the user %q, from %q",
			r.GetUser(), cmp.Or(r.GetIssuer(), "the cluster CA"))
		if r.GetUser() == "" && r.GetIssuer() != "" {
			f.What = fmt.Sprintf("this member accepts it from %q without a user, "+
				"so it needs a password if authentication is enabled", r.GetIssuer())
		}
	}
	if r.GetWithholdsRoot() {
		f.Grade = doctor.Warning
		f.What += ", but without that user's role root, because only a wildcard names it"
		f.Mend = "if it needs the role, list the user by name in trusted-ca-users on every member"
	}
	if isCA {
		f.Mend = "the file begins with a CA's certificate, but a client's must come first"
	}
	return f
}

func examiner(c *cli.Context) func(context.Context) doctor.Findings {
	return func(ctx context.Context) doctor.Findings { return doctor.Examine(ctx, doctorSubject(c)) }
}

// doctorSubject asks the member for its status. A member that does not respond is
// examined, too.
func doctorSubject(c *cli.Context) doctor.Subject {
	s := doctor.Subject{
		Socket:     cmdline.SocketPaths()[0],
		ConfigFile: c.String("config"),
		Version:    cmdline.ProgramVersion(c),
		Timeout:    c.Duration("dial-timeout"),
	}
	s.Cleatd, _ = connect.FindCleatd()
	choose := func(c *cli.Context) (connect.Dialer, error) {
		d, err := connect.ChooseSocket(c)
		s.Socket = cmp.Or(d.Socket, s.Socket)
		return d, err
	}
	ask := func(ctx context.Context, member *connect.Session) (err error) {
		s.Status, err = member.Admin().Status(ctx, &admin.StatusRequest{Members: true})
		if err != nil {
			cause := reason.New(reason.Attached(err), cmdline.WithoutGRPCCode(err.Error()))
			return fmt.Errorf("get the status: %w", cause)
		}
		// Without the list, the other members' ports are not checked.
		if list, err := member.MemberList(ctx, clientv3.WithSerializable()); err == nil {
			s.Members = list.Members
		}
		return nil
	}
	s.Down = connect.Run(c, output.AnyFormat, choose, c.Duration("command-timeout"), ask)
	return s
}

func printFindings(p *output.Printer, all doctor.Findings) {
	lines := tabwriter.NewWriter(p.Out, 0, 0, 2, ' ', 0)
	for _, f := range all {
		fmt.Fprintf(lines, "%s\t%s\t%s\n", f.Grade, f.Check, strings.ReplaceAll(f.String(), "\n", " "))
	}
	_ = lines.Flush() // print reports a failure
	p.Linef("\n%s ok, %s, %s", english.Plural(all.Count(doctor.OK), "check", ""),
		english.Plural(all.Count(doctor.Warning), "warning", ""), english.Plural(all.Count(doctor.Fault), "fault", ""))
}
