// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"strings"
)

// [DiagnoseHandshake] classifies the TLS handshakes that fail at a member's listeners, and
// names the setting or step that helps.
//
// The invariant: the log and cleatctl status take their advice from one table, and its texts
// contain nothing that a client has sent.
//
// Neighbours: the listeners count failures by [Reason]; pki/audit logs them, and
// pki/outside reports those that repeat, both with [DiagnoseHandshake].

// ErrNoCertificate is the error of a listener that itself refuses a client without a certificate.
var ErrNoCertificate = errors.New("tls: client didn't provide a certificate")

// Reason returns the reason of a failed handshake as a metric label. Errors of the TLS
// configuration's own checks name their reason.
func Reason(err error) string {
	var (
		named     interface{ Reason() string }
		record    tls.RecordHeaderError
		invalid   x509.CertificateInvalidError
		authority x509.UnknownAuthorityError
		verify    *tls.CertificateVerificationError
		network   *net.OpError
	)
	switch {
	case errors.As(err, &named):
		return named.Reason()
	case errors.As(err, &record):
		return "plaintext"
	case errors.As(err, &authority):
		return "unknown_authority"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "expired"
	case errors.As(err, &verify), errors.As(err, &invalid):
		return "bad_certificate"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return "timeout"
	case errors.Is(err, io.EOF), errors.Is(err, net.ErrClosed):
		return "closed"
	case errors.Is(err, ErrNoCertificate):
		return "no_certificate"
	// crypto/tls has no type for the same refusal; a test checks its text.
	case strings.Contains(err.Error(), "tls: client didn't provide a certificate"):
		return "no_certificate"
	case errors.As(err, &network) && network.Op == "remote error":
		return "client_refused"
	// In TLS 1.3, OpenSSL refuses the server's certificate with an alert that is not encrypted.
	// crypto/tls does not export the type of the resulting error; a test checks its text.
	case errors.As(err, &network) && network.Op == "local error" && strings.Contains(err.Error(), "bad record MAC"):
		return "client_refused"
	case errors.As(err, &network):
		return "closed"
	}
	return "protocol"
}
