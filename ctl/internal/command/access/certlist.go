// SPDX-License-Identifier: Apache-2.0

package access

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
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
	"github.com/cleatd/cleat/ctl/internal/cmdline"
	"github.com/cleatd/cleat/ctl/internal/connect"
	"github.com/cleatd/cleat/ctl/internal/output"
	"github.com/cleatd/cleat/ctl/internal/terminal"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/pemtext"
	"github.com/cleatd/cleat/internal/reason"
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
		return cmdline.Errorf("cert show needs one SERIAL from cert list, or a FILE")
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
	return connect.WithSocket(c, output.AdminFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().ListCertificates(ctx,
			&admin.ListCertificatesRequest{Certificate: which, Ended: true})
		if leaf != nil && status.Code(err) == codes.NotFound {
			terminal.Note(c, "the cluster has no record of this certificate: "+
				"it is from another CA, or expired more than a week ago")
			return printDetails(s, leaf, nil)
		}
		if err != nil {
			return fmt.Errorf("show certificate %s: %w", which, err)
		}
		found := response.GetCertificates()
		isLeaf := func(i *admin.IssuedCertificate) bool { return leaf != nil && bytes.Equal(i.GetDer(), leaf.Raw) }
		if at := slices.IndexFunc(found, isLeaf); at >= 0 {
			found = found[at : at+1] // other CAs may have used its serial number
		}
		for _, i := range found {
			if len(i.GetDer()) == 0 {
				terminal.Note(c, "the cluster has no record of this certificate, "+
					"only the revocation of its serial number")
				return printUnrecorded(s, leaf, i)
			}
			issued, err := x509.ParseCertificate(i.GetDer())
			if err != nil {
				return fmt.Errorf("parse certificate %s from the member: %w", i.GetSerial(), err)
			}
			if leaf != nil && !leaf.Equal(issued) {
				terminal.Note(c, "the cluster has no record of this certificate: "+
					"it issued another one with this serial number")
				return printDetails(s, leaf, nil)
			}
			if err := printDetails(s, issued, i); err != nil {
				return err
			}
		}
		return nil
	})
}

// printUnrecorded prints a revoked serial number, with the details of leaf if there is one.
func printUnrecorded(s *connect.Session, leaf *x509.Certificate, i *admin.IssuedCertificate) error {
	if leaf != nil {
		i.Name = leaf.Subject.CommonName
		i.NotBefore, i.NotAfter = timestamppb.New(leaf.NotBefore), timestamppb.New(leaf.NotAfter)
		return printDetails(s, leaf, i)
	}
	d := certificateDetails{certificateRow: certificateOf(i), Usages: []string{}}
	d.State = d.state()
	return s.Out.Print(output.Result{JSON: d, Simple: func(p *output.Printer) {
		p.Linef("serial: %s", d.Serial)
		p.Linef("state: %s", d.State)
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
		return nil, fmt.Errorf("%s contains no certificate in PEM: use the .crt file that cert issue wrote (%w)",
			path, err)
	}
	return certs, nil
}

// certificateDetails is the JSON output of cert show.
type certificateDetails struct {
	certificateRow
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
	d.Names = slices.Concat(leaf.DNSNames,
		output.Map(leaf.IPAddresses, net.IP.String), output.Map(leaf.URIs, (*url.URL).String))
	if known != nil {
		d.certificateRow = certificateOf(known)
		d.State = d.state()
		return d
	}
	d.certificateRow = certificateRow{
		Serial: leaf.SerialNumber.String(), Name: leaf.Subject.CommonName,
		NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter,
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

func printDetails(s *connect.Session, leaf *x509.Certificate, known *admin.IssuedCertificate) error {
	d := detailsOf(leaf, known)
	return s.Out.Print(output.Result{JSON: d, Simple: func(p *output.Printer) {
		for _, line := range [][2]string{
			{"serial", d.Serial + " (hex " + leaf.SerialNumber.Text(16) + ")"},
			{"name", d.Name}, {"profile", d.Profile}, {"member", d.Member},
			{"not before", d.NotBefore.UTC().Format(time.RFC3339)},
			{"not after", d.NotAfter.UTC().Format(time.RFC3339)},
			{"state", d.State},
			{"issuer", d.Issuer + " (key " + d.IssuerKeyID + ")"}, {"names", strings.Join(d.Names, " ")},
			{"usages", strings.Join(d.Usages, " ")}, {"key", d.Key}, {"sha256", d.SHA256},
		} {
			if line[1] != "" {
				p.Linef("%s: %s", line[0], usertext.Line(line[1]))
			}
		}
	}})
}

// revocationReasons are the reasons of RFC 5280, except those for CAs and
// certificateHold, because a revocation is final.
var revocationReasons = []string{
	"unspecified", "key-compromise", "affiliation-changed", "superseded",
	"cessation-of-operation", "privilege-withdrawn",
}

func certRevokeCommand() *cli.Command {
	return &cli.Command{
		Name:      "revoke",
		Usage:     "Revoke certificates",
		ArgsUsage: "SERIAL|NAME|FILE",
		Description: `All members reject a revoked certificate and close its connections. This cannot be
undone. SERIAL revokes one certificate, NAME all certificates of that name. A member
whose certificate is revoked issues itself a new one; to shut a member out, use
"cleatctl member remove".

The cluster has no record of a certificate that was signed elsewhere with an imported
CA key. Revoke it by its FILE, or by its SERIAL with --unrecorded. Write a hexadecimal
SERIAL, as openssl prints it, after 0x. All certificates in FILE are revoked, except
those of their CAs.

A certificate of an outside CA (setting trusted-ca-file) is revoked only by its FILE.
A FILE with only an outside intermediate revokes all that it has signed.

Reasons: ` + strings.Join(revocationReasons, ", ") + `.

Examples:
  cleatctl cert revoke alice --reason key-compromise
  cleatctl cert revoke ./alice.crt
  cleatctl cert revoke 220873540167354160239410264512345871912`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "reason", Value: "unspecified", Usage: "`REASON` in the revocation list"},
			&cli.BoolFlag{Name: "unrecorded", Usage: "Revoke SERIAL even if the cluster has no record of it"},
		},
		Action: certRevoke,
	}
}

// parseReason also accepts the spelling of RFC 5280 and openssl, such as keyCompromise.
func parseReason(text string) (string, error) {
	for _, reason := range revocationReasons {
		if strings.EqualFold(strings.ReplaceAll(reason, "-", ""), strings.ReplaceAll(text, "-", "")) {
			return reason, nil
		}
	}
	return "", cmdline.Errorf("invalid --reason %q: use one of %s", text, strings.Join(revocationReasons, ", "))
}

func certRevoke(c *cli.Context) error {
	which := strings.TrimSpace(c.Args().First())
	if c.NArg() != 1 || which == "" {
		return cmdline.Errorf("cert revoke needs one SERIAL or NAME from cert list, or a FILE")
	}
	reason, err := parseReason(c.String("reason"))
	if err != nil {
		return err
	}
	return connect.WithSocket(c, output.ListFormats, func(ctx context.Context, s *connect.Session) error {
		request := &admin.RevokeCertificateRequest{Certificate: which, Reason: reason, Unrecorded: c.Bool("unrecorded")}
		response, err := revokeByNameOrFile(ctx, s.Admin(), request)
		if err != nil {
			if len(response.GetCertificates()) > 0 { // others of the file
				err = errors.Join(err, printCertificates(s, response.GetCertificates()))
			}
			return fmt.Errorf("revoke %s: %w", which, err)
		}
		if request.Unrecorded {
			terminal.Note(c, "this applies only to the cluster's CA; revoke a certificate of an outside CA by its file")
		}
		if request.Unrecorded && strings.Trim(which, "0123456789") == "" {
			terminal.Note(c, "%s was read as a decimal number; if openssl printed it, revoke 0x%[1]s", which)
		}
		return printCertificates(s, response.GetCertificates())
	})
}

// revokeByNameOrFile prefers a name to a file, which would leave the other certificates
// of that name valid.
func revokeByNameOrFile(
	ctx context.Context, member admin.AdminClient, r *admin.RevokeCertificateRequest,
) (*admin.RevokeCertificateResponse, error) {
	response, err := member.RevokeCertificate(ctx, r)
	if status.Code(err) != codes.NotFound {
		return response, err
	}
	if info, missing := os.Stat(r.Certificate); missing != nil || info.IsDir() {
		if r.Unrecorded {
			return nil, err
		}
		return nil, fmt.Errorf("%w; for a certificate that was signed elsewhere, give its file; "+
			"or, if it is of an imported CA key, its serial number with --unrecorded", err)
	}
	certs, err := readCertificates(r.Certificate)
	if err != nil {
		return nil, err
	}
	if certs == nil {
		return nil, os.ErrNotExist // deleted meanwhile
	}
	response = new(admin.RevokeCertificateResponse)
	var failed []error
	for _, leaf := range withoutChains(certs) {
		done, err := member.RevokeCertificate(ctx, &admin.RevokeCertificateRequest{Der: leaf.Raw, Reason: r.Reason})
		if status.Code(err) == codes.NotFound && reason.Is(err, reason.CertificateIgnored) {
			err = errors.New("this version of cleatd cannot revoke by file: " +
				"give the serial number, or upgrade the member")
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("certificate %s: %w", leaf.SerialNumber, err))
		}
		response.Certificates = append(response.Certificates, done.GetCertificates()...)
	}
	return response, errors.Join(failed...)
}

// withoutChains returns the certificates that are not CAs. If there are none, it returns
// the CAs that have signed no other.
func withoutChains(certs []*x509.Certificate) []*x509.Certificate {
	isCA := func(c *x509.Certificate) bool { return c.IsCA }
	if leaves := slices.DeleteFunc(slices.Clone(certs), isCA); len(leaves) > 0 {
		return leaves
	}
	return slices.DeleteFunc(slices.Clone(certs), func(ca *x509.Certificate) bool {
		return slices.ContainsFunc(certs, func(c *x509.Certificate) bool {
			return !bytes.Equal(c.RawSubjectPublicKeyInfo, ca.RawSubjectPublicKeyInfo) &&
				c.CheckSignatureFrom(ca) == nil
		})
	})
}

func certCRLCommand() *cli.Command {
	return &cli.Command{
		Name:  "crl",
		Usage: "Export the certificate revocation list (CRL)",
		Description: `Cleat members need no list: each of them knows every revocation. The list is for other
programs. A new one is signed after each revocation and once a day, and is valid for
two days. The format is PEM, or DER with --der.

Each CA key has a list of its own. --issuer selects one by the key ID that
"cleatctl cert show" prints; the default is the current CA.

Examples:
  cleatctl cert crl > cleat.crl
  cleatctl cert crl --der --out /var/www/cleat.crl
  openssl crl -in cleat.crl -noout -text`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "der", Usage: "Write DER instead of PEM"},
			&cli.StringFlag{Name: "issuer", Usage: "Export the list of the CA key with this `ID`"},
			&cli.StringFlag{Name: "out", Usage: "Write the list to `FILE`, which is replaced atomically"},
		},
		Action: certCRL,
	}
}

func certCRL(c *cli.Context) error {
	if c.NArg() > 0 {
		return cmdline.Errorf("cert crl takes no argument: use --issuer ID and --out FILE")
	}
	return connect.WithSocket(c, []string{output.SimpleFormat}, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().RevocationList(ctx, &admin.RevocationListRequest{Issuer: c.String("issuer")})
		if err != nil {
			return fmt.Errorf("get the revocation list: %w", err)
		}
		list := response.GetDer()
		if !c.Bool("der") {
			list = pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: list})
		}
		if path := c.String("out"); path != "" {
			return output.WriteFile(c.App.Writer, path, list, 0o644)
		}
		_, err = c.App.Writer.Write(list)
		return err
	})
}
