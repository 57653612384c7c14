// SPDX-License-Identifier: Apache-2.0

package access

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/usertext"
)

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
	text, err := usertext.ReadFileUpTo(path, usertext.MaxSmallFile)
	if errors.Is(err, fs.ErrNotExist) && !strings.ContainsAny(path, "/.") {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the certificate: %w", err)
	}
	certs, err := certificate.ParsePEM(text)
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
