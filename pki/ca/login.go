// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"mime"
	"net/http"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
)

// The login API for cleatctl, in JSON:
//
//	GET  /cleat/v1/roots  -> {roots}, and {cluster, endpoints} for a valid client certificate
//	POST /cleat/v1/login  {token, csr, time} -> {chain, roots, cluster, endpoints}
//	POST /cleat/v1/renew  {csr} -> {chain, roots, cluster, endpoints}; renews the client
//	                      certificate of the TLS handshake
//
// csr is DER in base64; chain and roots are PEM. A new user does not know the roots:
// cleatctl reads them over an unverified connection, keeps the one whose digest is
// in the token, and logs in over a connection that this root authenticates. Errors
// have a status code and {error}, and some also a {reason} of package internal/reason.
const (
	// LoginPrefix is the prefix of the API's paths.
	LoginPrefix = "/cleat/v1"

	rootsPath = LoginPrefix + "/roots"
	loginPath = LoginPrefix + "/login"
	renewPath = LoginPrefix + "/renew"

	maxLoginBytes = 64 << 10

	// quorumTimeout leaves a client time to get the roots from a member without a quorum.
	quorumTimeout = 2 * time.Second
)

type loginRequest struct {
	Token string    `json:"token"`
	CSR   []byte    `json:"csr"`
	Time  time.Time `json:"time"`
}

type loginResponse struct {
	Chain     string   `json:"chain,omitempty"`
	Roots     string   `json:"roots,omitempty"`
	Cluster   string   `json:"cluster,omitempty"` // its ID
	Endpoints []string `json:"endpoints,omitempty"`

	Error  string        `json:"error,omitempty"`
	Reason reason.Reason `json:"reason,omitempty"`
}

// login is the handler. It is safe for concurrent use.
type login struct {
	authority *pki.Authority
	endpoints func() []string
}

// NewLogin returns the handler of the login API, which issues a client certificate
// for a token and renews it. The server must use TLS with an optional client
// certificate of any kind, which the handler verifies, and must limit the request
// rate. endpoints returns the members' client addresses, which the client saves; nil
// leaves them out. The logger is not used: refusals go to the audit log.
func NewLogin(a *pki.Authority, endpoints func() []string, _ *slog.Logger) http.Handler {
	l := &login{authority: a, endpoints: endpoints}
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+rootsPath, l.roots)
	mux.HandleFunc("POST "+loginPath, l.handle(l.login))
	mux.HandleFunc("POST "+renewPath, l.handle(l.renew))
	return http.MaxBytesHandler(mux, maxLoginBytes)
}

// roots needs no quorum for the roots. It does for the addresses, which a member that is cut off or
// behind could have wrong: the check of the certificate is a linearizable read.
func (l *login) roots(w http.ResponseWriter, r *http.Request) {
	out := loginResponse{Roots: string(l.authority.Bundle())}
	if held := clientCertificate(r); held != nil {
		ctx, cancel := context.WithTimeout(r.Context(), quorumTimeout)
		defer cancel()
		if _, err := l.authority.VerifyIssued(ctx, held); err == nil {
			l.addMembers(&out)
		}
	}
	writeLoginResponse(w, http.StatusOK, out)
}

func (l *login) addMembers(out *loginResponse) {
	if l.endpoints != nil {
		out.Cluster, out.Endpoints = hexid.Padded(l.authority.ClusterID()), l.endpoints()
	}
}

func (l *login) handle(issue func(*http.Request, loginRequest) ([]*x509.Certificate, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var q loginRequest
		if err := readLoginRequest(r, &q); err != nil {
			l.refuse(w, r, err)
			return
		}
		chain, err := issue(r, q)
		if err != nil {
			l.refuse(w, r, err)
			return
		}
		out := loginResponse{Chain: string(pki.EncodePEM(chain...)), Roots: string(l.authority.Bundle())}
		l.addMembers(&out)
		writeLoginResponse(w, http.StatusOK, out)
	}
}

func (l *login) login(r *http.Request, q loginRequest) ([]*x509.Certificate, error) {
	token, err := pki.ParseToken(q.Token)
	if err != nil {
		return nil, err
	}
	return l.authority.Login(r.Context(), pki.LoginRequest{Token: token, CSR: q.CSR, Time: q.Time})
}

func (l *login) renew(r *http.Request, q loginRequest) ([]*x509.Certificate, error) {
	held := clientCertificate(r)
	if held == nil {
		return nil, errNoCertificate
	}
	return l.authority.RenewClient(r.Context(), held, q.CSR)
}

var (
	errNoCertificate = errors.New("no client certificate: a renewal must use the certificate that it replaces")
	errNotJSON       = errors.New("the request is not valid JSON for this call")
	errMediaType     = errors.New("the request is not of type application/json")
)

// readLoginRequest refuses other media types. A page of another site could otherwise
// make a browser renew its user's certificate; for this type the browser must ask
// the server first.
func readLoginRequest(r *http.Request, q *loginRequest) error {
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != "application/json" {
		return errMediaType
	}
	if err := json.NewDecoder(r.Body).Decode(q); err != nil {
		return fmt.Errorf("%w: %w", errNotJSON, err)
	}
	return nil
}

// loginStatusCodes are the status codes of errors. The client may repeat a request
// with the same key after 503.
var loginStatusCodes = []struct {
	cause error
	code  int
}{
	{errMediaType, http.StatusUnsupportedMediaType},
	{errNotJSON, http.StatusBadRequest},
	{errNoCertificate, http.StatusUnauthorized},
	{pki.ErrTokenFormat, http.StatusBadRequest},
	{pki.ErrCertificateRequest, http.StatusBadRequest},
	{pki.ErrPublicKey, http.StatusBadRequest},
	{pki.ErrName, http.StatusBadRequest},
	{pki.ErrClock, http.StatusConflict},
	{pki.ErrTokenDigest, http.StatusForbidden},
	{pki.ErrTokenUnknown, http.StatusForbidden},
	{pki.ErrTokenKind, http.StatusForbidden},
	{pki.ErrTokenExpired, http.StatusForbidden},
	{pki.ErrTokenUsed, http.StatusForbidden},
	{pki.ErrTokenRevoked, http.StatusForbidden},
	{pki.ErrTTL, http.StatusForbidden}, // the CA has expired
}

func (l *login) refuse(w http.ResponseWriter, r *http.Request, err error) {
	code := loginStatusCode(err)
	l.authority.AuditDenial(r.Context(), audit.Denial{
		Message: "login refused", Listener: "ca", Reason: pki.ReasonNotGiven,
		Remote: r.RemoteAddr, Err: fmt.Errorf("%s: %w", r.URL.Path, err),
	})
	writeLoginResponse(w, code, loginResponse{Error: err.Error(), Reason: reason.Attached(err)})
}

func loginStatusCode(err error) int {
	if errors.As(err, new(*http.MaxBytesError)) {
		return http.StatusRequestEntityTooLarge
	}
	if errors.As(err, new(*pki.Refusal)) {
		return http.StatusForbidden
	}
	for _, c := range loginStatusCodes {
		if errors.Is(err, c.cause) {
			return c.code
		}
	}
	if errors.Is(err, context.Canceled) {
		return http.StatusRequestTimeout // the client is gone
	}
	return http.StatusServiceUnavailable
}

func writeLoginResponse(w http.ResponseWriter, code int, a loginResponse) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(a) // the client may be gone
}
