// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"time"

	"github.com/smallstep/certificates/acme"
	apilog "github.com/smallstep/certificates/api/log"
	"github.com/smallstep/certificates/authority"
	"go.step.sm/crypto/jose"

	"github.com/cleatd/cleat/pki"
)

// requireNames refuses all ACME requests while no names are allowed.
func (s *Server) requireNames(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.currentPolicy().Names.empty() {
			const why = "ACME is off at this member: the setting acme-names is empty. Set it to the names for which certificates may be issued, such as [\"*.example.internal\"], and reload cleatd"
			setCause(w, errors.New(why))
			writeProblem(w, http.StatusForbidden, "unauthorized", why)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// requireSignature verifies the signature of a request before anything is written
// for it. smallstep's handlers would use up the nonce first.
func (s *Server) requireSignature(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			next.ServeHTTP(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		if large, ok := errors.AsType[*http.MaxBytesError](err); ok {
			writeProblem(w, http.StatusRequestEntityTooLarge, "malformed", fmt.Sprintf("the request has more than %d bytes", large.Limit))
			return
		}
		if err == nil {
			err = s.verifyJWS(r, string(body))
		}
		if err != nil {
			s.writeACMEError(w, r, err)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		next.ServeHTTP(w, r)
	})
}

func (s *Server) verifyJWS(r *http.Request, body string) error {
	jws, err := jose.ParseJWS(body)
	if err != nil {
		return malformed("the request is not a JWS: %v", err)
	}
	if len(jws.Signatures) != 1 {
		return malformed("the request has %d signatures, not one", len(jws.Signatures))
	}
	header := jws.Signatures[0].Protected
	key := header.JSONWebKey
	if key == nil {
		account, err := s.acmeDatabase().GetAccount(r.Context(), path.Base(header.KeyID))
		if errors.Is(err, acme.ErrNotFound) {
			return acme.NewDetailedError(acme.ErrorAccountDoesNotExistType, "account %q does not exist or has expired; register it again", path.Base(header.KeyID))
		}
		if err != nil {
			return err
		}
		key = account.Key
	}
	if !key.Valid() {
		return malformed("the key is not valid")
	}
	payload, err := jws.Verify(key)
	if err != nil {
		return malformed("the signature does not match the key that the request names")
	}
	if path.Base(r.URL.Path) == "revoke-cert" {
		return s.checkRevocation(r.Context(), payload)
	}
	return nil
}

// checkRevocation refuses bad requests that smallstep's handler would report as
// internal errors.
func (s *Server) checkRevocation(ctx context.Context, payload []byte) error {
	var revocation struct {
		Certificate string `json:"certificate"`
		Reason      *int   `json:"reason"`
	}
	if err := json.Unmarshal(payload, &revocation); err != nil {
		return malformed("the payload does not name a certificate to revoke: %v", err)
	}
	if revocation.Reason != nil {
		if err := pki.CheckReasonCode(*revocation.Reason); err != nil {
			return acme.NewDetailedError(acme.ErrorBadRevocationReasonType, "%v", err)
		}
	}
	der, err := base64.RawURLEncoding.DecodeString(revocation.Certificate)
	if err != nil {
		return malformed("the certificate is not base64url: %v", err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return malformed("the certificate cannot be parsed: %v", err)
	}
	known, err := s.acmeDatabase().GetCertificateBySerial(ctx, leaf.SerialNumber.String())
	if err == nil && !known.Leaf.Equal(leaf) {
		return malformed("another certificate has the serial number %s", leaf.SerialNumber)
	}
	return err
}

func malformed(format string, args ...any) error {
	return acme.NewDetailedError(acme.ErrorMalformedType, format, args...)
}

func (s *Server) writeACMEError(w http.ResponseWriter, r *http.Request, err error) {
	setCause(w, err)
	var problem *acme.Error
	if !errors.As(err, &problem) {
		problem = acme.WrapErrorISE(err, "the member cannot process the request now; try again, or use another member")
	}
	if nonce, err := s.acmeDatabase().CreateNonce(r.Context()); err == nil { // without one the client requests a nonce
		w.Header().Set("Replay-Nonce", string(nonce))
	}
	problem.Render(w, r)
}

// isPostAsGet reports whether the payload is empty, with which a client reads a
// resource. smallstep validates a challenge even then, though the client may not be
// ready.
func isPostAsGet(r *http.Request) bool {
	body, err := io.ReadAll(r.Body) // requireSignature has it in memory
	r.Body = io.NopCloser(bytes.NewReader(body))
	var jws struct{ Payload *string }
	return err == nil && json.Unmarshal(body, &jws) == nil && jws.Payload != nil && *jws.Payload == ""
}

// acmeContext adds what smallstep's handlers expect in the context.
func (s *Server) acmeContext(next http.Handler) http.Handler {
	linker := acme.NewLinker("", "/acme")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := authority.NewContext(r.Context(), s.embedded.Authority)
		// The request has been read already. Without a later read deadline net/http
		// would cancel a running validation.
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(writeTimeout)) // a writer without a connection has none
		database := s.acmeDatabase()
		database.remote, database.reading = r.RemoteAddr, isPostAsGet(r)
		client := s.validator.withContext(ctx)
		if database.reading {
			client = func(string) (*http.Response, error) { return nil, errNotSupported }
		}
		ctx = acme.NewContext(ctx, database, client, linker, nil)
		ctx = apilog.WithErrorLogger(ctx, func(w http.ResponseWriter, _ *http.Request, err error) { setCause(w, err) })
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}
