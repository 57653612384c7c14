// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/usertext"
)

func certListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List issued certificates",
		Description: `Run it on a member; it uses the Unix socket. The simple format lists serial number,
name, profile, member, expiry and state. Certificates that expire first are listed
first. Expired certificates are only listed with --all, for one week.

Examples:
  cleatctl cert list
  cleatctl cert list --profile client --ends-within 168h
  cleatctl cert list --name alice --all --json`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "name", Usage: "Only certificates for `NAME`"},
			&cli.StringFlag{Name: "profile", Usage: "Only certificates with `PROFILE` peer, client or server"},
			&cli.StringFlag{Name: "member", Usage: "Only certificates of the member `NAME|ID`"},
			&cli.BoolFlag{Name: "revoked", Usage: "Only revoked certificates"},
			&cli.DurationFlag{
				Name:        "ends-within",
				DefaultText: "any time",
				Usage:       "Only certificates that expire within `DURATION`, such as 168h",
			},
			&cli.BoolFlag{Name: "all", Usage: "Include expired certificates"},
		},
		Action: connect.ActionWith(output.ListFormats, connect.ChooseSocket, certFilter, certList),
	}
}

func certList(ctx context.Context, s *connect.Session, request *admin.ListCertificatesRequest) (err error) {
	request.Member, err = s.MemberFromFlag(ctx)
	if err != nil {
		return err
	}
	response, err := s.Admin().ListCertificates(ctx, request)
	if err != nil {
		return fmt.Errorf("list the certificates: %w", err)
	}
	if len(response.GetCertificates()) == 0 {
		noteNoCertificates(s.CLI)
	}
	return printCertificates(s, response.GetCertificates())
}

func noteNoCertificates(c *cli.Context) {
	var filters []string
	for _, name := range []string{"name", "profile", "member", "revoked", "ends-within"} {
		if c.IsSet(name) {
			filters = append(filters, "--"+name)
		}
	}
	text := "no certificates"
	if len(filters) > 0 {
		text += " match " + strings.Join(filters, " and ")
	}
	if !c.Bool("all") {
		text += ": --all includes the expired ones"
	}
	terminal.Note(c, "%s", text)
}

func certFilter(c *cli.Context) (*admin.ListCertificatesRequest, error) {
	if c.NArg() > 0 {
		return nil, cmdline.Errorf("cert list takes no argument: filter with --name %s", c.Args().First())
	}
	r := &admin.ListCertificatesRequest{
		Certificate:       c.String("name"),
		Profile:           strings.ToLower(c.String("profile")),
		Revoked:           c.Bool("revoked"),
		Ended:             c.Bool("all"),
		EndsWithinSeconds: int64(c.Duration("ends-within") / time.Second),
	}
	switch r.Profile {
	case "", "peer", "client", "server":
	default:
		return nil, cmdline.Errorf("invalid --profile %q: use peer, client or server", r.Profile)
	}
	if c.IsSet("ends-within") && r.EndsWithinSeconds < 1 {
		return nil, cmdline.Errorf("invalid --ends-within %s: use 1s or more", c.Duration("ends-within"))
	}
	return r, nil
}

// certificateRow is the JSON form of a certificate.
type certificateRow struct {
	Serial        string    `json:"serial"`
	Name          string    `json:"name"`
	Profile       string    `json:"profile"`
	Member        string    `json:"member,omitempty"`
	NotBefore     time.Time `json:"not_before"`
	NotAfter      time.Time `json:"not_after"`
	Revoked       time.Time `json:"revoked,omitzero"`
	RevokedReason string    `json:"revoked_reason,omitempty"`
}

func certificateOf(i *admin.IssuedCertificate) certificateRow {
	out := certificateRow{
		Serial: i.GetSerial(), Name: i.GetName(), Profile: i.GetProfile(),
		NotBefore: i.GetNotBefore().AsTime(), NotAfter: i.GetNotAfter().AsTime(),
	}
	if i.GetMember() != 0 {
		out.Member = hexid.Short(i.GetMember())
	}
	if r := i.GetRevoked(); r != nil {
		out.Revoked, out.RevokedReason = r.GetTime().AsTime(), r.GetReason()
	}
	return out
}

func (i certificateRow) state() string {
	switch {
	case !i.Revoked.IsZero():
		return fmt.Sprintf("revoked %s (%s)", i.Revoked.Format(time.RFC3339), i.RevokedReason)
	case time.Now().After(i.NotAfter):
		return "expired"
	}
	return "good"
}

func (i certificateRow) row() []string {
	return []string{i.Serial, usertext.Line(i.Name), i.Profile, i.Member, i.NotAfter.Format(time.RFC3339), i.state()}
}

func printCertificates(s *connect.Session, found []*admin.IssuedCertificate) error {
	shown := output.Map(found, certificateOf)
	return s.Out.PrintList(output.Result{
		JSON: struct {
			Certificates []certificateRow `json:"certificates"`
		}{shown},
		Table: output.TableOf(shown, certificateRow.row, "serial", "name", "profile", "member", "expires", "state"),
	})
}
