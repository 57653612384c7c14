// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"context"
	"crypto/x509"
	"strings"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
)

// Service implements admin.TrustServer.
type Service struct {
	admin.UnimplementedTrustServer
	Port *Port
	// HasRootRole reports whether a user has the role root.
	HasRootRole func(user string) bool
}

// IdentifyCertificate decides about a certificate as a handshake does.
func (s Service) IdentifyCertificate(_ context.Context, r *admin.IdentifyCertificateRequest) (*admin.IdentifyCertificateResponse, error) {
	chain, err := x509.ParseCertificates(r.Der)
	var client *certificate.Client
	if err == nil {
		client, err = s.Port.Identify(chain)
	}
	if err != nil {
		return &admin.IdentifyCertificateResponse{Refusal: strings.ToValidUTF8(err.Error(), "?")}, nil
	}
	return &admin.IdentifyCertificateResponse{
		User: client.User, Issuer: client.Issuer, WithholdsRoot: client.Wildcard && s.HasRootRole(client.User),
	}, nil
}
