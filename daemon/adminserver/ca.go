// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
)

// maxImportBytes limits an imported CA: some certificates and a key.
const maxImportBytes = 256 << 10

// maxDependents limits the names in a response. The response also has the total
// number.
const maxDependents = 1000

var errUnknownRotationAct = errors.New("unknown rotation act; use root, intermediate, continue, finish or abort")

// CAStatus returns the CA's certificates and the state of a rotation.
func (s *Server) CAStatus(ctx context.Context, _ *admin.CAStatusRequest) (*admin.CAStatusResponse, error) {
	return s.caStatus(ctx, "CAStatus", nil)
}

// RotateCA starts, continues, finishes or aborts a rotation.
func (s *Server) RotateCA(ctx context.Context, r *admin.RotateCARequest) (*admin.CAStatusResponse, error) {
	return s.caStatus(ctx, "RotateCA", s.rotate(ctx, r))
}

func (s *Server) rotate(ctx context.Context, r *admin.RotateCARequest) error {
	until, err := parseStep(r.Until)
	if err != nil {
		return err
	}
	authority := s.config.Authority
	switch r.Act {
	case string(pki.RotateRoot), string(pki.RotateIntermediate):
		return authority.Rotate(ctx, pki.RotationKind(r.Act), until)
	case "continue":
		return authority.Resume(ctx, until)
	case "finish":
		return authority.Finish(ctx, optional(s.config.CAMembers), r.Force)
	case "abort":
		return authority.Abort(ctx)
	}
	return fmt.Errorf("%w, not %q", errUnknownRotationAct, r.Act)
}

// RequestCA returns a certificate request for an external CA.
func (s *Server) RequestCA(ctx context.Context, _ *admin.RequestCARequest) (*admin.RequestCAResponse, error) {
	csr, err := s.config.Authority.Request(ctx)
	if err != nil {
		return nil, statusError(s.log, "RequestCA", err)
	}
	return &admin.RequestCAResponse{CsrPem: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: csr})}, nil
}

// ImportCA starts a rotation to an intermediate certificate of an external CA.
func (s *Server) ImportCA(ctx context.Context, r *admin.ImportCARequest) (*admin.CAStatusResponse, error) {
	return s.caStatus(ctx, "ImportCA", s.importCA(ctx, r))
}

func (s *Server) importCA(ctx context.Context, r *admin.ImportCARequest) error {
	if size := len(r.CertificatesPem) + len(r.KeyPem); size > maxImportBytes {
		return fmt.Errorf("%w: %d bytes, at most %d are read", pki.ErrImport, size, maxImportBytes)
	}
	until, err := parseStep(r.Until)
	if err != nil {
		return err
	}
	return s.config.Authority.Import(ctx, r.CertificatesPem, r.KeyPem, until)
}

func parseStep(name string) (pki.RotationStep, error) {
	if name == "" {
		return "", nil
	}
	return pki.ParseRotationStep(name)
}

func (s *Server) caStatus(ctx context.Context, call string, err error) (*admin.CAStatusResponse, error) {
	var now pki.CAStatus
	if err == nil {
		now, err = s.config.Authority.CAStatus(ctx, optional(s.config.CAMembers))
	}
	if err != nil {
		return nil, statusError(s.log, call, err)
	}
	response := &admin.CAStatusResponse{Roots: caCertificates(now.Roots), Intermediates: caCertificates(now.Intermediates)}
	if now.Rotation != nil {
		response.Rotation = rotationOf(now.Rotation)
	}
	return response, nil
}

func rotationOf(r *pki.Rotation) *admin.CARotation {
	out := &admin.CARotation{
		Id: r.ID, Kind: string(r.Kind), Step: string(r.Step), Until: string(r.PauseAt), Back: r.Reverting, Crossed: r.CrossSigned,
		BegunBy: r.By, Begun: timestamppb.New(r.Begun), Arriving: r.Admitted, WaitsFor: r.Blockers(),
	}
	for _, m := range r.Members {
		out.Members = append(out.Members, &admin.CAMember{Id: m.ID, Trusts: m.TrustsBoth, Moved: m.Renewed})
	}
	for _, h := range r.Dependents[:min(len(r.Dependents), maxDependents)] {
		out.Hanging = append(out.Hanging, &admin.CAHanging{
			Name: h.Name, Count: int32(h.Count), Renewed: int32(h.Renewed), Reissued: int32(h.Reissued), NotAfter: timestamppb.New(h.NotAfter),
		})
	}
	return out
}

func caCertificates(certs []pki.CACertificate) []*admin.CACertificate {
	var out []*admin.CACertificate
	for _, c := range certs {
		out = append(out, &admin.CACertificate{
			Subject: c.Subject.String(), Serial: c.SerialNumber.String(), Digest: c.Digest, Held: c.HasKey,
			NotBefore: timestamppb.New(c.NotBefore), NotAfter: timestamppb.New(c.NotAfter),
		})
	}
	return out
}
