// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/smallstep/certificates/acme"

	"github.com/cleatd/cleat/pki"
)

// Every member can verify a nonce without stored state, so that creating one writes
// nothing. It is, in base64url:
//
//	8 bytes    time of creation, in Unix seconds
//	16 bytes   random
//	16 bytes   truncated HMAC-SHA256 of those, with a key derived from the issuer's
//
// The use of a nonce is recorded until the nonce expires.
const (
	nonceBody = 8 + 16
	nonceSize = nonceBody + 16
	nonceTTL  = time.Hour
	nonceSkew = 5 * time.Minute // maximum difference between the clocks of members

	noncesBucket = "pki/acme_nonces"
)

var nonceEncoding = base64.RawURLEncoding.Strict()

func nonceMAC(key, body []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(body)
	return mac.Sum(nil)[:nonceSize-nonceBody]
}

// CreateNonce returns a new nonce. It writes nothing.
func (t *acmeDatabase) CreateNonce(context.Context) (acme.Nonce, error) {
	key, err := t.authority.ACMENonceKey()
	if err != nil {
		return "", err
	}
	raw := binary.BigEndian.AppendUint64(nil, uint64(time.Now().Unix()))
	raw = append(raw, make([]byte, nonceBody-len(raw))...)
	_, _ = rand.Read(raw[8:]) // never fails: crypto/rand exits the program instead
	return acme.Nonce(nonceEncoding.EncodeToString(append(raw, nonceMAC(key, raw)...))), nil
}

// DeleteNonce verifies a nonce and records its use.
func (t *acmeDatabase) DeleteNonce(ctx context.Context, nonce acme.Nonce) error {
	raw, err := nonceEncoding.DecodeString(string(nonce))
	if err != nil || len(raw) != nonceSize {
		return badNonce("the nonce is not from this cluster")
	}
	key, err := t.authority.ACMENonceKey()
	if err != nil {
		return err
	}
	if !hmac.Equal(raw[nonceBody:], nonceMAC(key, raw[:nonceBody])) {
		return badNonce("the nonce is not from this cluster, or the CA has been replaced since")
	}
	made, now := time.Unix(int64(binary.BigEndian.Uint64(raw)), 0), time.Now()
	if now.After(made.Add(nonceTTL)) || made.After(now.Add(nonceSkew)) {
		return badNonce(fmt.Sprintf("the nonce was created at %s, now it is %s", made.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339)))
	}
	done, err := t.ledger.Commit(ctx, []pki.Op{{
		Bucket: noncesBucket, Key: raw[8:nonceBody], Value: []byte{1}, If: pki.Absent, Expires: made.Add(nonceTTL + nonceSkew),
	}})
	if err != nil {
		return err
	}
	if !done {
		return badNonce("the nonce was used before")
	}
	return nil
}

func badNonce(why string) error {
	return acme.NewDetailedError(acme.ErrorBadNonceType, "%s", why)
}
