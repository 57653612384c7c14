// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bytes"
	"context"
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net/http"
	"strings"
	"time"

	"github.com/go-chi/chi/v5"
	"github.com/smallstep/certificates/api"
	"github.com/smallstep/certificates/authority/provisioner"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// routeStep routes step-ca's API, whose clients use paths with and without the
// version.
func (s *Server) routeStep(r chi.Router) {
	r.Get("/health", s.health)
	r.Get("/version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, api.VersionResponse{Version: s.version})
	})
	r.Get("/root/{sha}", s.root)
	r.Get("/roots", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusCreated, api.RootsResponse{Certificates: apiCertificates(s.certificates("root"))})
	})
	r.Get("/federation", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusCreated, api.FederationResponse{Certificates: apiCertificates(s.certificates("root"))})
	})
	r.Get("/roots.pem", func(w http.ResponseWriter, _ *http.Request) { writePEM(w, s.authority.Bundle()) })
	r.Get("/intermediates", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusCreated, api.IntermediatesResponse{Certificates: apiCertificates(s.certificates("intermediate"))})
	})
	r.Get("/intermediates.pem", func(w http.ResponseWriter, _ *http.Request) {
		writePEM(w, pki.EncodePEM(s.certificates("intermediate")...))
	})
	r.Get("/provisioners", s.provisioners)
	r.Get("/provisioners/{kid}/encrypted-key", func(w http.ResponseWriter, _ *http.Request) {
		writeError(w, http.StatusNotFound, "the provisioners' keys are not available to clients: ask an administrator for a token")
	})
	r.Get("/crl", s.revocationList)
	r.Post("/sign", s.sign)
	r.Post("/renew", s.renew)
	r.Post("/rekey", s.rekey)
	r.Post("/revoke", s.revoke)
}

// health succeeds if this member can issue a certificate now.
func (s *Server) health(w http.ResponseWriter, r *http.Request) {
	if err := s.authority.Expired(); err != nil {
		setCause(w, err)
		writeError(w, http.StatusServiceUnavailable, err.Error())
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), healthTimeout)
	defer cancel()
	err := s.authority.Locked()
	if err == nil {
		_, err = s.authority.Ledger().Get(ctx, ledger.CABucket, []byte(ledger.CAKey))
	}
	if err != nil {
		setCause(w, err)
		writeError(w, http.StatusServiceUnavailable, "this member has no quorum, or its CA is locked; use another member")
		return
	}
	writeJSON(w, http.StatusOK, api.HealthResponse{Status: "ok"})
}

// revocationList responds with the current issuer's list, or that of the issuer whose
// key id is requested; in DER, or in PEM with ?pem, as step-ca does.
func (s *Server) revocationList(w http.ResponseWriter, r *http.Request) {
	list, err := s.authority.CRL(r.URL.Query().Get("issuer"))
	if errors.Is(err, pki.ErrReplaying) {
		writeError(w, http.StatusServiceUnavailable, err.Error())
		return
	}
	if err != nil {
		writeError(w, http.StatusNotFound, err.Error())
		return
	}
	kind := "application/pkix-crl"
	if r.URL.Query().Has("pem") {
		kind, list = "application/x-pem-file", pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: list})
	}
	w.Header().Set("Content-Type", kind)
	_, _ = w.Write(list) // the client may be gone
}

// certificates returns the CA's certificates of a kind, "root" or "intermediate".
func (s *Server) certificates(kind string) (found []*x509.Certificate) {
	for _, c := range s.authority.Certificates() {
		if c.Kind == kind {
			found = append(found, c.Certificate)
		}
	}
	return found
}

func (s *Server) root(w http.ResponseWriter, r *http.Request) {
	digest := strings.ToLower(strings.ReplaceAll(chi.URLParam(r, "sha"), "-", ""))
	for _, root := range s.certificates("root") {
		if sum := sha256.Sum256(root.Raw); hex.EncodeToString(sum[:]) == digest {
			writeJSON(w, http.StatusOK, api.RootResponse{RootPEM: api.NewCertificate(root)})
			return
		}
	}
	writeError(w, http.StatusNotFound, fmt.Sprintf("this cluster has no root with the fingerprint %q", digest))
}

func (s *Server) provisioners(w http.ResponseWriter, _ *http.Request) {
	var list provisioner.List
	for _, p := range []pki.Profile{pki.Client, pki.Server} {
		key, err := s.authority.OneTimeTokenKey(p)
		if err != nil {
			writeFailure(w, err)
			return
		}
		public := key.Public()
		list = append(list, &provisioner.JWK{Type: "JWK", Name: string(p), Key: &public})
	}
	if !s.currentPolicy().Names.empty() {
		list = append(list, &provisioner.ACME{Type: "ACME", Name: pki.ACMEProvisioner, Challenges: []provisioner.ACMEChallenge{provisioner.HTTP_01}})
	}
	writeJSON(w, http.StatusOK, api.ProvisionersResponse{Provisioners: list})
}

func apiCertificates(certs []*x509.Certificate) []api.Certificate {
	out := make([]api.Certificate, len(certs))
	for i, c := range certs {
		out[i] = api.NewCertificate(c)
	}
	return out
}

func writeJSON(w http.ResponseWriter, code int, what any) {
	var body bytes.Buffer
	if err := json.NewEncoder(&body).Encode(what); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError) // a type that JSON cannot encode
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_, _ = w.Write(body.Bytes()) // the client may be gone
}

func writePEM(w http.ResponseWriter, text []byte) {
	w.Header().Set("Content-Type", "application/x-pem-file")
	_, _ = w.Write(text) // the client may be gone
}

// writeError responds in the format of step-ca.
func writeError(w http.ResponseWriter, code int, why string) {
	writeJSON(w, code, struct {
		Status  int    `json:"status"`
		Message string `json:"message"`
	}{code, why})
}

// writeProblem responds with an ACME problem document, from which step's clients read
// the message.
func writeProblem(w http.ResponseWriter, code int, kind, why string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(struct { // the client may be gone
		Type    string `json:"type"`
		Detail  string `json:"detail"`
		Status  int    `json:"status"`
		Message string `json:"message"`
	}{acmeProblems + kind, why, code, why})
}

// sign issues a certificate for a one-time token.
func (s *Server) sign(w http.ResponseWriter, r *http.Request) {
	var body api.SignRequest
	if !readJSON(w, r, &body) {
		return
	}
	if body.CsrPEM.CertificateRequest == nil || body.OTT == "" {
		rejectRequest(w, http.StatusBadRequest, "a certificate request (csr) and a one-time token (ott) are needed")
		return
	}
	token, err := s.authority.VerifySignToken(body.OTT)
	if err != nil {
		writeFailure(w, err)
		return
	}
	var ttl time.Duration
	now := time.Now()
	if end := body.NotAfter.RelativeTime(now); !body.NotAfter.IsZero() {
		ttl = end.Sub(now)
	}
	if begin := body.NotBefore.RelativeTime(now); !body.NotBefore.IsZero() && begin.After(now.Add(time.Minute)) {
		rejectRequest(w, http.StatusBadRequest, fmt.Sprintf("certificates cannot begin in the future: request it at %s", begin.Format(time.RFC3339)))
		return
	}
	chain, err := s.authority.IssueForToken(r.Context(), token, body.CsrPEM.CertificateRequest, ttl)
	if err != nil {
		writeFailure(w, err)
		return
	}
	writeChain(w, chain)
}

// renew replaces the client certificate of the handshake.
func (s *Server) renew(w http.ResponseWriter, r *http.Request) { s.renewFor(w, r, nil) }

// rekey is renew with a new key.
func (s *Server) rekey(w http.ResponseWriter, r *http.Request) {
	var body api.RekeyRequest
	if !readJSON(w, r, &body) {
		return
	}
	csr := body.CsrPEM.CertificateRequest
	if csr == nil {
		rejectRequest(w, http.StatusBadRequest, "a certificate request (csr) is needed, with the new key")
		return
	}
	if err := csr.CheckSignature(); err != nil {
		writeFailure(w, fmt.Errorf("%w: %w", pki.ErrCertificateRequest, err))
		return
	}
	s.renewFor(w, r, csr.PublicKey)
}

func (s *Server) renewFor(w http.ResponseWriter, r *http.Request, key crypto.PublicKey) {
	held := clientCertificate(r)
	if held == nil {
		rejectRequest(w, http.StatusBadRequest, "no client certificate: renew over mutual TLS with the certificate that is to be replaced")
		return
	}
	if err := s.checkRenewal(r.Context(), held); err != nil {
		writeFailure(w, err)
		return
	}
	chain, err := s.embedded.Renew(r.Context(), held, key)
	if err != nil {
		writeFailure(w, err)
		return
	}
	writeChain(w, chain)
}

// revoke revokes the client certificate of the handshake, or one with the profile of
// the token.
func (s *Server) revoke(w http.ResponseWriter, r *http.Request) {
	var body api.RevokeRequest
	if !readJSON(w, r, &body) {
		return
	}
	if err := body.Validate(); err != nil {
		rejectRequest(w, http.StatusBadRequest, err.Error())
		return
	}
	if err := pki.CheckReasonCode(body.ReasonCode); err != nil { // before the token is used
		writeFailure(w, err)
		return
	}
	leaf, by, err := s.certificateToRevoke(r, body)
	if err == nil {
		err = s.authority.RevokeCertificate(r.Context(), leaf, body.ReasonCode, body.Reason, by)
	}
	if err != nil {
		writeFailure(w, err)
		return
	}
	writeJSON(w, http.StatusOK, api.RevokeResponse{Status: "ok"})
}

// certificateToRevoke returns the requested certificate if the caller may revoke it.
func (s *Server) certificateToRevoke(r *http.Request, body api.RevokeRequest) (leaf *x509.Certificate, by string, err error) {
	if body.OTT == "" {
		held := clientCertificate(r)
		if held == nil || held.SerialNumber.String() != body.Serial {
			return nil, "", fmt.Errorf("%w: without a token a client can revoke only the certificate with which it connects", errForbidden)
		}
		_, err := s.authority.VerifyIssued(r.Context(), held)
		return held, "its holder", err
	}
	token, err := s.authority.VerifyRevokeToken(body.OTT)
	if err != nil {
		return nil, "", err
	}
	if token.Subject != body.Serial {
		return nil, "", fmt.Errorf("%w: the token is for serial number %q", errForbidden, token.Subject)
	}
	serial, _ := new(big.Int).SetString(body.Serial, 10) // Validate has checked the format
	leaf, profile, err := s.authority.CertificateBySerial(r.Context(), serial)
	if err != nil {
		return nil, "", err
	}
	if profile != token.Profile {
		return nil, "", fmt.Errorf("%w: provisioner %s can revoke only %s certificates, not a %s certificate", errForbidden, token.Profile, token.Profile, profile)
	}
	return leaf, "a token of provisioner " + string(token.Profile), s.authority.UseOneTimeToken(r.Context(), token)
}

func clientCertificate(r *http.Request) *x509.Certificate {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return nil
	}
	return r.TLS.PeerCertificates[0]
}

// readJSON decodes the body. If it returns false, it has written the response.
func readJSON(w http.ResponseWriter, r *http.Request, into any) bool {
	err := json.NewDecoder(r.Body).Decode(into)
	var large *http.MaxBytesError
	switch {
	case err == nil:
		return true
	case errors.As(err, &large):
		rejectRequest(w, http.StatusRequestEntityTooLarge, fmt.Sprintf("the request has more than %d bytes", large.Limit))
	default:
		rejectRequest(w, http.StatusBadRequest, "the request cannot be parsed: "+err.Error())
	}
	return false
}

func writeChain(w http.ResponseWriter, chain []*x509.Certificate) {
	out := api.SignResponse{CertChainPEM: apiCertificates(chain)}
	out.ServerPEM = out.CertChainPEM[0]
	if len(chain) > 1 {
		out.CaPEM = out.CertChainPEM[1]
	}
	writeJSON(w, http.StatusCreated, out)
}

var errForbidden = errors.New("ca: not allowed")

var statusCodes = []struct {
	cause error
	code  int
}{
	{errForbidden, http.StatusForbidden},
	{pki.ErrTokenFormat, http.StatusUnauthorized},
	{pki.ErrTokenUnknown, http.StatusUnauthorized},
	{pki.ErrTokenExpired, http.StatusUnauthorized},
	{pki.ErrTokenUsed, http.StatusUnauthorized},
	{pki.ErrTokenRevoked, http.StatusUnauthorized},
	{pki.ErrClock, http.StatusUnauthorized},
	{pki.ErrAlreadyRevoked, http.StatusBadRequest},
	{pki.ErrRevocationReason, http.StatusBadRequest},
	{pki.ErrCertificateRequest, http.StatusBadRequest},
	{pki.ErrPublicKey, http.StatusBadRequest},
	{pki.ErrTTL, http.StatusBadRequest},
	{pki.ErrName, http.StatusForbidden},
	{pki.ErrProfile, http.StatusForbidden},
}

// writeFailure responds with an error. The cause of an internal error is logged only,
// and the response says that the request may have taken effect. Other causes are
// recorded in the audit log (countResponses).
func writeFailure(w http.ResponseWriter, err error) {
	setCause(w, err)
	if errors.As(err, new(*pki.Refusal)) {
		writeError(w, http.StatusUnauthorized, err.Error())
		return
	}
	for _, c := range statusCodes {
		if errors.Is(err, c.cause) {
			writeError(w, c.code, err.Error())
			return
		}
	}
	writeError(w, http.StatusServiceUnavailable, "the request failed and may or may not have taken effect; try again, or use another member")
}

// rejectRequest refuses a request and has it recorded in the audit log.
func rejectRequest(w http.ResponseWriter, code int, why string) {
	setCause(w, errors.New(why))
	writeError(w, code, why)
}

// setCause saves the cause of an error for countResponses.
func setCause(w http.ResponseWriter, cause error) {
	if recorder, ok := w.(*response); ok {
		recorder.cause = cause
	}
}
