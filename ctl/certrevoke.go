// SPDX-License-Identifier: Apache-2.0

package ctl

import (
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
)

// revocationReasons are the reasons of RFC 5280, except those for CAs and
// certificateHold, because a revocation is final.
var revocationReasons = []string{
	"unspecified", "key-compromise", "affiliation-changed", "superseded", "cessation-of-operation", "privilege-withdrawn",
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
those of CAs.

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
	return "", usageErrorf("invalid --reason %q: use one of %s", text, strings.Join(revocationReasons, ", "))
}

func certRevoke(c *cli.Context) error {
	which := strings.TrimSpace(c.Args().First())
	if c.NArg() != 1 || which == "" {
		return usageErrorf("cert revoke needs one SERIAL or NAME from cert list, or a FILE")
	}
	reason, err := parseReason(c.String("reason"))
	if err != nil {
		return err
	}
	return withSocketSession(c, listFormats, func(ctx context.Context, s *session) error {
		request := &admin.RevokeCertificateRequest{Certificate: which, Reason: reason, Unrecorded: c.Bool("unrecorded")}
		reply, err := revokeByNameOrFile(ctx, s.admin(), request)
		if err != nil {
			if len(reply.GetCertificates()) > 0 { // others of the file
				err = errors.Join(err, s.printCertificates(reply.GetCertificates()))
			}
			return fmt.Errorf("revoke %s: %w", which, err)
		}
		if request.Unrecorded && strings.Trim(which, "0123456789") == "" {
			note(c, "%s was read as a decimal number; if openssl printed it, revoke 0x%[1]s", which)
		}
		return s.printCertificates(reply.GetCertificates())
	})
}

// revokeByNameOrFile prefers a name to a file, which would leave the other certificates
// of that name valid.
func revokeByNameOrFile(ctx context.Context, member admin.AdminClient, r *admin.RevokeCertificateRequest) (*admin.RevokeCertificateResponse, error) {
	reply, err := member.RevokeCertificate(ctx, r)
	if status.Code(err) != codes.NotFound {
		return reply, err
	}
	if info, missing := os.Stat(r.Certificate); missing != nil || info.IsDir() {
		if r.Unrecorded {
			return nil, err
		}
		return nil, fmt.Errorf("%w; for a certificate that was signed elsewhere, give its file, or its serial number with --unrecorded", err)
	}
	certs, err := readCertificates(r.Certificate)
	if err != nil {
		return nil, err
	}
	if certs == nil {
		return nil, os.ErrNotExist // deleted meanwhile
	}
	if leaves := slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return c.IsCA }); len(leaves) > 0 {
		certs = leaves // the rest is their chain
	}
	reply = new(admin.RevokeCertificateResponse)
	var failed []error
	for _, leaf := range certs {
		done, err := member.RevokeCertificate(ctx, &admin.RevokeCertificateRequest{Der: leaf.Raw, Reason: r.Reason})
		if status.Code(err) == codes.NotFound { // it has ignored the certificate
			err = errors.New("this version of cleatd cannot revoke by file: give the serial number, or upgrade the member")
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("certificate %s: %w", leaf.SerialNumber, err))
		}
		reply.Certificates = append(reply.Certificates, done.GetCertificates()...)
	}
	return reply, errors.Join(failed...)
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
		return usageErrorf("cert crl takes no argument: use --issuer ID and --out FILE")
	}
	return withSocketSession(c, []string{simpleFormat}, func(ctx context.Context, s *session) error {
		reply, err := s.admin().RevocationList(ctx, &admin.RevocationListRequest{Issuer: c.String("issuer")})
		if err != nil {
			return fmt.Errorf("get the revocation list: %w", err)
		}
		list := reply.GetDer()
		if !c.Bool("der") {
			list = pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: list})
		}
		if path := c.String("out"); path != "" {
			return writeOutputFile(c.App.Writer, path, list, 0o644)
		}
		_, err = c.App.Writer.Write(list)
		return err
	})
}
