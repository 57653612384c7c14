// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"path"

	"github.com/go-chi/chi/v5"
	"github.com/smallstep/certificates/acme"
	acmeapi "github.com/smallstep/certificates/acme/api"
	"go.step.sm/crypto/jose"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// routeACME routes smallstep's ACME handlers, and the key change (RFC 8555, 7.3.5), which its
// directory offers but its handlers lack. Some clients refuse a directory without it.
func (s *Server) routeACME(r chi.Router) {
	acmeapi.Route(r)
	r.Post(acme.GetUnescapedPathSuffix(acme.KeyChangeLinkType, "{provisionerID}"), func(w http.ResponseWriter, r *http.Request) {
		acme.MustLinkerFromContext(r.Context()).Middleware(http.HandlerFunc(s.changeKey)).ServeHTTP(w, r)
	})
}

func (s *Server) changeKey(w http.ResponseWriter, r *http.Request) {
	ctx, database, linker := r.Context(), s.acmeDatabase(), acme.MustLinkerFromContext(r.Context())
	body, _ := io.ReadAll(r.Body) // requireSignature has it in memory
	change, err := parseKeyChange(body, linker.GetLink(ctx, acme.KeyChangeLinkType))
	if err == nil {
		err = database.DeleteNonce(ctx, change.nonce)
	}
	if err != nil {
		s.writeACMEError(w, r, err)
		return
	}
	if other, err := database.GetAccountByKeyID(ctx, change.newKeyID); err == nil {
		w.Header().Set("Location", linker.GetLink(ctx, acme.AccountLinkType, other.ID))
		conflict := acme.NewDetailedError(acme.ErrorMalformedType, "an account has the new key already")
		conflict.Status = http.StatusConflict
		s.writeACMEError(w, r, conflict)
		return
	}
	record, err := database.replaceKey(ctx, change)
	if err != nil {
		s.writeACMEError(w, r, err)
		return
	}
	if nonce, err := database.CreateNonce(ctx); err == nil { // without one the client requests a nonce
		w.Header().Set("Replay-Nonce", string(nonce))
	}
	writeJSON(w, http.StatusOK, acme.Account{
		Status: record.Status, Contact: record.Contact, OrdersURL: linker.GetLink(ctx, acme.OrdersByAccountLinkType, change.account),
	})
}

// keyChange is a request to replace the key of an account. The account's key signs the outer
// JWS, whose payload is an inner one that the new key signs.
type keyChange struct {
	outer              *jose.JSONWebSignature
	nonce              acme.Nonce
	account            string
	newKey             *jose.JSONWebKey
	oldKeyID, newKeyID string // thumbprints
}

// parseKeyChange checks all of a request to the URL, except its nonce and the outer signature.
func parseKeyChange(body []byte, url string) (keyChange, error) {
	outer, header, err := parseSigned(body, url)
	if err != nil {
		return keyChange{}, err
	}
	if header.JSONWebKey != nil || header.KeyID == "" {
		return keyChange{}, malformed("the outer JWS must name the account with kid, and have no jwk")
	}
	inner, innerHeader, err := parseSigned(outer.UnsafePayloadWithoutVerification(), url)
	if err != nil {
		return keyChange{}, err
	}
	key := innerHeader.JSONWebKey
	if key == nil || !key.Valid() || !key.IsPublic() || innerHeader.KeyID != "" || innerHeader.Nonce != "" {
		return keyChange{}, malformed("the inner JWS must have the new public key as jwk, and neither kid nor nonce")
	}
	if err := profile.CheckKey(key.Key); err != nil {
		return keyChange{}, acme.NewDetailedError(acme.ErrorBadSignatureAlgorithmType, "%v", err)
	}
	payload, err := inner.Verify(key)
	if err != nil {
		return keyChange{}, malformed("the new key has not signed the inner JWS")
	}
	var claims struct {
		Account string           `json:"account"`
		OldKey  *jose.JSONWebKey `json:"oldKey"`
	}
	if json.Unmarshal(payload, &claims) != nil || claims.Account != header.KeyID || claims.OldKey == nil || !claims.OldKey.Valid() {
		return keyChange{}, malformed("the inner payload must have the account's URL as account, and its key as oldKey")
	}
	change := keyChange{outer: outer, nonce: acme.Nonce(header.Nonce), account: path.Base(header.KeyID), newKey: key}
	change.oldKeyID, err = acme.KeyToID(claims.OldKey)
	if err != nil {
		return keyChange{}, err
	}
	change.newKeyID, err = acme.KeyToID(key)
	return change, err
}

func parseSigned(text []byte, url string) (*jose.JSONWebSignature, jose.Header, error) {
	jws, err := jose.ParseJWS(string(text))
	if err != nil || len(jws.Signatures) != 1 {
		return nil, jose.Header{}, malformed("a key change is a JWS within a JWS, each with one signature")
	}
	header := jws.Signatures[0].Protected
	if signed, _ := header.ExtraHeaders["url"].(string); signed != url {
		return nil, jose.Header{}, acme.NewDetailedError(acme.ErrorUnauthorizedType, "a JWS is for the URL %.256q, not %q", signed, url)
	}
	return jws, header, nil
}

// replaceKey verifies the outer signature with the record that it replaces. So of two
// concurrent changes only one succeeds, and a replaced key can change nothing.
func (t *acmeDatabase) replaceKey(ctx context.Context, change keyChange) (accountRecord, error) {
	for {
		r, old, err := t.readAccount(ctx, change.account)
		if err != nil {
			return r, err
		}
		if _, err := change.outer.Verify(r.Key); err != nil || r.keyID(change.account) != change.oldKeyID {
			return r, malformed("the account's key must sign the request, and be its oldKey")
		}
		if r.Status != acme.StatusValid {
			return r, acme.NewDetailedError(acme.ErrorUnauthorizedType, "the account is %s", r.Status)
		}
		r.Key = change.newKey
		r.Key.KeyID = change.newKeyID // as smallstep sets it for a new account
		r.Key.Algorithm = ""          // nothing has checked it, and a wrong one would lock the account
		if done, err := t.ledger.Commit(ctx, []pki.Op{r.op(change.account, old)}); err != nil || done {
			return r, err
		}
	}
}

// findChangedKey returns the account that has changed its key to the one with this thumbprint.
// Few do, so there is no index; a new account needs a list of all accounts anyway.
func (t *acmeDatabase) findChangedKey(ctx context.Context, thumbprint string) (*acme.Account, error) {
	items, err := t.ledger.List(ctx, accountsBucket, nil)
	if err != nil {
		return nil, err
	}
	for _, item := range items {
		var r accountRecord
		if id := string(item.Key); bytes.Contains(item.Value, []byte(thumbprint)) && json.Unmarshal(item.Value, &r) == nil && r.keyID(id) == thumbprint {
			return r.account(id), nil
		}
	}
	return nil, acme.ErrNotFound
}
