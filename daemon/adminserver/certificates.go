// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
)

// ListCertificates returns the certificates that the cluster has issued.
func (s *Server) ListCertificates(ctx context.Context, r *admin.ListCertificatesRequest) (*admin.ListCertificatesResponse, error) {
	found, err := s.listCertificates(ctx, r)
	if err != nil {
		return nil, statusError(s.log, "ListCertificates", err)
	}
	return &admin.ListCertificatesResponse{Certificates: issuedCertificates(found)}, nil
}

func (s *Server) listCertificates(ctx context.Context, r *admin.ListCertificatesRequest) ([]pki.IssuedCertificate, error) {
	if r.EndsWithinSeconds < 0 {
		return nil, fmt.Errorf("%w: %d seconds", pki.ErrTTL, r.EndsWithinSeconds)
	}
	if r.Profile != "" {
		if _, err := pki.ParseProfile(r.Profile); err != nil {
			return nil, err
		}
	}
	now := time.Now()
	matches := func(i pki.IssuedCertificate) bool {
		switch {
		case r.Profile != "" && string(i.Profile) != r.Profile,
			r.Member != 0 && i.Member != r.Member,
			r.Revoked && i.Revoked == nil,
			!r.Ended && now.After(i.NotAfter),
			r.EndsWithinSeconds != 0 && i.NotAfter.Unix() > now.Unix()+r.EndsWithinSeconds:
			return false
		}
		return true
	}
	unrecorded, err := s.config.Authority.ListUnrecorded(ctx, r.Certificate)
	if err != nil {
		return nil, err
	}
	outside, err := s.config.Authority.ListRevokedOutside(ctx)
	if err != nil {
		return nil, err
	}
	unrecorded = append(unrecorded, slices.DeleteFunc(outside, func(i pki.IssuedCertificate) bool {
		return !slices.Contains([]string{"", i.Name(), i.SerialNumber.String()}, r.Certificate)
	})...)
	var found []pki.IssuedCertificate
	if r.Certificate == "" {
		found, err = s.config.Authority.ListIssued(ctx, matches)
	} else {
		found, err = s.config.Authority.FindIssued(ctx, r.Certificate)
	}
	if errors.Is(err, pki.ErrCertificateUnknown) && len(unrecorded) > 0 {
		err = nil
	}
	return slices.DeleteFunc(append(found, unrecorded...), func(i pki.IssuedCertificate) bool { return !matches(i) }), err
}

// RevokeCertificate revokes certificates.
func (s *Server) RevokeCertificate(ctx context.Context, r *admin.RevokeCertificateRequest) (*admin.RevokeCertificateResponse, error) {
	done, err := s.config.Authority.Revoke(ctx, pki.RevokeRequest{
		Which: r.Certificate, DER: r.Der, Unrecorded: r.Unrecorded, Outside: optional(s.config.TrustsOutside), Reason: r.Reason, By: s.config.Name,
	})
	if err != nil {
		return nil, statusError(s.log, "RevokeCertificate", err)
	}
	return &admin.RevokeCertificateResponse{
		Certificates: issuedCertificates(done.Certificates), Tokens: int32(done.Tokens), UntracedName: done.Untraced,
	}, nil
}

// RevocationList returns the CRL of an issuer.
func (s *Server) RevocationList(_ context.Context, r *admin.RevocationListRequest) (*admin.RevocationListResponse, error) {
	der, err := s.config.Authority.CRL(r.Issuer)
	if err != nil {
		return nil, statusError(s.log, "RevocationList", err)
	}
	return &admin.RevocationListResponse{Der: der}, nil
}

func issuedCertificates(found []pki.IssuedCertificate) []*admin.IssuedCertificate {
	var out []*admin.IssuedCertificate
	for _, i := range found {
		form := &admin.IssuedCertificate{
			Serial: i.SerialNumber.String(), Name: i.Name(), Profile: string(i.Profile), Member: i.Member,
			NotBefore: timestamppb.New(i.NotBefore), NotAfter: timestamppb.New(i.NotAfter), Der: i.Raw,
		}
		if i.Revoked != nil {
			form.Revoked = &admin.Revocation{Time: timestamppb.New(i.Revoked.Time), Reason: i.Revoked.Reason}
		}
		out = append(out, form)
	}
	return out
}
