// SPDX-License-Identifier: Apache-2.0

package access

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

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
undone. NAME revokes all certificates and tokens of that name. SERIAL and FILE revoke a
certificate with its earlier and later renewals, unless the reason is superseded. A
member whose certificate is revoked issues itself a new one; to shut a member out, use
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
		response, untraced, err := revokeByNameOrFile(ctx, s.Admin(), request)
		for _, name := range untraced {
			terminal.Note(c, "other certificates of %q may be renewals that cannot be traced; "+
				"after a theft, revoke that name", name)
		}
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
		if n := response.GetTokens(); n > 0 {
			terminal.Note(c, "tokens of %q revoked: %d", which, n)
		}
		return printCertificates(s, response.GetCertificates())
	})
}

// revokeByNameOrFile prefers a name to a file, which would leave the other certificates
// of that name valid. It also returns the names that may have further renewals.
func revokeByNameOrFile(
	ctx context.Context, member admin.AdminClient, r *admin.RevokeCertificateRequest,
) (response *admin.RevokeCertificateResponse, untraced []string, err error) {
	response, err = member.RevokeCertificate(ctx, r)
	if status.Code(err) != codes.NotFound {
		return response, appendUntraced(nil, response), err
	}
	if info, missing := os.Stat(r.Certificate); missing != nil || info.IsDir() {
		if r.Unrecorded {
			return nil, nil, err
		}
		return nil, nil, fmt.Errorf("%w; for a certificate that was signed elsewhere, give its file; "+
			"or, if it is of an imported CA key, its serial number with --unrecorded", err)
	}
	certs, err := readCertificates(r.Certificate)
	if err != nil {
		return nil, nil, err
	}
	if certs == nil {
		return nil, nil, os.ErrNotExist // deleted meanwhile
	}
	response = new(admin.RevokeCertificateResponse)
	var failed []error
	for _, leaf := range withoutChains(certs) {
		done, err := member.RevokeCertificate(ctx, &admin.RevokeCertificateRequest{Der: leaf.Raw, Reason: r.Reason})
		if err != nil {
			failed = append(failed, fmt.Errorf("certificate %s: %w", leaf.SerialNumber, err))
		}
		response.Certificates = append(response.Certificates, done.GetCertificates()...)
		untraced = appendUntraced(untraced, done)
	}
	return response, untraced, errors.Join(failed...)
}

func appendUntraced(names []string, r *admin.RevokeCertificateResponse) []string {
	if name := r.GetUntracedName(); name != "" && !slices.Contains(names, name) {
		return append(names, name)
	}
	return names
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
