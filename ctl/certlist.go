// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/pemtext"
)

func certListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List issued certificates",
		Description: `Run it on a member; it uses the Unix socket. The simple format lists serial number,
name, profile, member, expiry and state. Certificates that expire first are listed
first. Expired certificates are only listed with --all, for one week.

Examples:
  cleatctl cert list -w table
  cleatctl cert list --profile client --ends-within 168h
  cleatctl cert list --name alice --all --json`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "name", Usage: "Only certificates for `NAME`"},
			&cli.StringFlag{Name: "profile", Usage: "Only certificates with `PROFILE` peer, client or server"},
			&cli.StringFlag{Name: "member", Usage: "Only certificates of the member `ID`"},
			&cli.BoolFlag{Name: "revoked", Usage: "Only revoked certificates"},
			&cli.DurationFlag{Name: "ends-within", DefaultText: "any time", Usage: "Only certificates that expire within `DURATION`, such as 168h"},
			&cli.BoolFlag{Name: "all", Usage: "Include expired certificates"},
		},
		Action: requestAction(listFormats, chooseSocketDialer, certFilter, certList),
	}
}

func certList(ctx context.Context, s *session, request *admin.ListCertificatesRequest) error {
	reply, err := s.admin().ListCertificates(ctx, request)
	if err != nil {
		return fmt.Errorf("list the certificates: %w", err)
	}
	return s.printCertificates(reply.GetCertificates())
}

func certFilter(c *cli.Context) (*admin.ListCertificatesRequest, error) {
	if c.NArg() > 0 {
		return nil, usageErrorf("cert list takes no argument: filter with --name %s", c.Args().First())
	}
	r := &admin.ListCertificatesRequest{
		Certificate: c.String("name"), Profile: strings.ToLower(c.String("profile")), Revoked: c.Bool("revoked"), Ended: c.Bool("all"),
		EndsWithinSeconds: int64(c.Duration("ends-within") / time.Second),
	}
	switch r.Profile {
	case "", "peer", "client", "server":
	default:
		return nil, usageErrorf("invalid --profile %q: use peer, client or server", r.Profile)
	}
	if c.IsSet("ends-within") && r.EndsWithinSeconds < 1 {
		return nil, usageErrorf("invalid --ends-within %s: use 1s or more", c.Duration("ends-within"))
	}
	var err error
	r.Member, err = memberFromFlag(c)
	return r, err
}

// certificate is the JSON form of a certificate.
type certificate struct {
	Serial        string    `json:"serial"`
	Name          string    `json:"name"`
	Profile       string    `json:"profile"`
	Member        string    `json:"member,omitempty"`
	NotBefore     time.Time `json:"not_before"`
	NotAfter      time.Time `json:"not_after"`
	Revoked       time.Time `json:"revoked,omitzero"`
	RevokedReason string    `json:"revoked_reason,omitempty"`
}

func certificateOf(i *admin.IssuedCertificate) certificate {
	out := certificate{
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

func (i certificate) state() string {
	switch {
	case !i.Revoked.IsZero():
		return fmt.Sprintf("revoked %s (%s)", i.Revoked.Format(time.RFC3339), i.RevokedReason)
	case time.Now().After(i.NotAfter):
		return "expired"
	}
	return "good"
}

func (i certificate) row() []string {
	return []string{i.Serial, i.Name, i.Profile, i.Member, i.NotAfter.Format(time.RFC3339), i.state()}
}

func (s *session) printCertificates(found []*admin.IssuedCertificate) error {
	shown := mapped(found, certificateOf)
	return s.out.print(printable{
		json: struct {
			Certificates []certificate `json:"certificates"`
		}{shown},
		table: tableOf(shown, certificate.row, "serial", "name", "profile", "member", "expires", "state"),
	})
}

func certShowCommand() *cli.Command {
	return &cli.Command{
		Name:      "show",
		Usage:     "Show the details of a certificate",
		ArgsUsage: "SERIAL|FILE",
		Description: `SERIAL is a serial number as "cleatctl cert list" shows it, or in hexadecimal as
openssl shows it. FILE contains a certificate in PEM. The command uses the Unix socket
to find out whether the certificate was revoked.

Examples:
  cleatctl cert show 220873540167354160239410264512345871912
  cleatctl cert show /etc/backup/cleat/backup.crt`,
		Action: certShow,
	}
}

func certShow(c *cli.Context) error {
	which := strings.TrimSpace(c.Args().First())
	if c.NArg() != 1 || which == "" {
		return usageErrorf("cert show needs one SERIAL from cert list, or a FILE")
	}
	certs, err := readCertificates(which)
	if err != nil {
		return err
	}
	var leaf *x509.Certificate
	if certs != nil {
		leaf = certs[0]
		which = leaf.SerialNumber.String()
	}
	return withSocketSession(c, adminFormats, func(ctx context.Context, s *session) error {
		reply, err := s.admin().ListCertificates(ctx,
			&admin.ListCertificatesRequest{Certificate: which, Ended: true})
		if leaf != nil && status.Code(err) == codes.NotFound {
			note(c, "the cluster has no record of this certificate: it is from another CA, or expired more than a week ago")
			return s.printDetails(leaf, nil)
		}
		if err != nil {
			return fmt.Errorf("show certificate %s: %w", which, err)
		}
		for _, i := range reply.GetCertificates() {
			if len(i.GetDer()) == 0 {
				note(c, "the cluster has no record of this certificate, only the revocation of its serial number")
				return s.printUnrecorded(leaf, i)
			}
			issued, err := x509.ParseCertificate(i.GetDer())
			if err != nil {
				return fmt.Errorf("parse certificate %s from the member: %w", i.GetSerial(), err)
			}
			if leaf != nil && !leaf.Equal(issued) {
				note(c, "the cluster has no record of this certificate: it issued another one with this serial number")
				return s.printDetails(leaf, nil)
			}
			if err := s.printDetails(issued, i); err != nil {
				return err
			}
		}
		return nil
	})
}

// printUnrecorded prints a revoked serial number, with the details of leaf if there is one.
func (s *session) printUnrecorded(leaf *x509.Certificate, i *admin.IssuedCertificate) error {
	if leaf != nil {
		i.Name, i.NotBefore, i.NotAfter = leaf.Subject.CommonName, timestamppb.New(leaf.NotBefore), timestamppb.New(leaf.NotAfter)
		return s.printDetails(leaf, i)
	}
	d := certificateDetails{certificate: certificateOf(i), Usages: []string{}}
	d.State = d.state()
	return s.out.print(printable{json: d, simple: func(p *printer) {
		p.linef("serial: %s", d.Serial)
		p.linef("state: %s", d.State)
	}})
}

// readCertificates returns the certificates in a file. It returns nil if
// there is no such file and the text may be a serial number.
func readCertificates(path string) ([]*x509.Certificate, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && !strings.ContainsAny(path, "/.") {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the certificate: %w", err)
	}
	certs, err := pemtext.Certificates(text)
	if err != nil {
		return nil, fmt.Errorf("%s contains no certificate in PEM: use the .crt file that cert issue wrote (%w)", path, err)
	}
	return certs, nil
}

// certificateDetails is the JSON output of cert show.
type certificateDetails struct {
	certificate
	State       string   `json:"state"`
	Issuer      string   `json:"issuer"`
	IssuerKeyID string   `json:"issuer_key_id"`
	Names       []string `json:"names,omitempty"` // DNS names, IP addresses, URIs
	Usages      []string `json:"usages"`
	Key         string   `json:"key"`
	SHA256      string   `json:"sha256"`
}

// detailsOf describes a certificate, which the cluster need not know.
func detailsOf(leaf *x509.Certificate, known *admin.IssuedCertificate) certificateDetails {
	d := certificateDetails{
		Issuer: leaf.Issuer.CommonName, IssuerKeyID: hex.EncodeToString(leaf.AuthorityKeyId),
		Usages: usagesOf(leaf),
		Key:    leaf.PublicKeyAlgorithm.String(), SHA256: fmt.Sprintf("%x", sha256.Sum256(leaf.Raw)),
	}
	d.Names = slices.Concat(leaf.DNSNames, mapped(leaf.IPAddresses, net.IP.String), mapped(leaf.URIs, (*url.URL).String))
	if known != nil {
		d.certificate = certificateOf(known)
		d.State = d.state()
		return d
	}
	d.certificate = certificate{
		Serial: leaf.SerialNumber.String(), Name: leaf.Subject.CommonName, NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter,
	}
	d.State = "unknown to the cluster"
	return d
}

func usagesOf(leaf *x509.Certificate) []string {
	var out []string
	for _, usage := range leaf.ExtKeyUsage {
		switch usage {
		case x509.ExtKeyUsageClientAuth:
			out = append(out, "client")
		case x509.ExtKeyUsageServerAuth:
			out = append(out, "server")
		default:
			out = append(out, fmt.Sprintf("other (%d)", usage))
		}
	}
	return out
}

func (s *session) printDetails(leaf *x509.Certificate, known *admin.IssuedCertificate) error {
	d := detailsOf(leaf, known)
	return s.out.print(printable{json: d, simple: func(p *printer) {
		for _, line := range [][2]string{
			{"serial", d.Serial + " (hex " + leaf.SerialNumber.Text(16) + ")"}, {"name", d.Name}, {"profile", d.Profile}, {"member", d.Member},
			{"not before", d.NotBefore.UTC().Format(time.RFC3339)}, {"not after", d.NotAfter.UTC().Format(time.RFC3339)}, {"state", d.State},
			{"issuer", d.Issuer + " (key " + d.IssuerKeyID + ")"}, {"names", strings.Join(d.Names, " ")},
			{"usages", strings.Join(d.Usages, " ")}, {"key", d.Key}, {"sha256", d.SHA256},
		} {
			if line[1] != "" {
				p.linef("%s: %s", line[0], line[1])
			}
		}
	}})
}
