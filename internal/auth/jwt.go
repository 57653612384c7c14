// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"crypto"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cleatd/cleat/internal/certificate"
)

// JWT creates and verifies tokens that contain a user, the auth revision and an
// expiry, signed with a key that all members have. Its methods may be called
// concurrently.
type JWT struct {
	method       jwt.SigningMethod
	sign, verify any // keys; sign is nil if this member can only verify
	ttl          time.Duration
}

// jwtTTL is the default lifetime of a token.
const jwtTTL = 5 * time.Minute

// ParseTokenSetting parses a setting in the format of etcd's --auth-token:
// "simple", for which the result is nil, or
//
//	jwt,pub-key=FILE,priv-key=FILE,sign-method=NAME,ttl=5m
//
// It also reads the key files. It fails with [ErrTokenSetting].
func ParseTokenSetting(setting string) (*JWT, error) {
	kind, rest, _ := strings.Cut(strings.TrimSpace(setting), ",")
	options := map[string]string{}
	for pair := range strings.SplitSeq(rest, ",") {
		if rest == "" {
			break
		}
		name, value, ok := strings.Cut(strings.TrimSpace(pair), "=")
		if _, twice := options[name]; !ok || twice {
			return nil, fmt.Errorf("%w %q: options are NAME=VALUE, each once", ErrTokenSetting, setting)
		}
		options[name] = value
	}
	switch strings.ToLower(kind) {
	case "simple":
		return nil, nil
	case "jwt":
		return newJWT(options)
	}
	return nil, fmt.Errorf("%w %q: the kind is simple or jwt", ErrTokenSetting, setting)
}

func newJWT(options map[string]string) (*JWT, error) {
	j := &JWT{ttl: jwtTTL}
	var public, private []byte
	for name, value := range options {
		var err error
		switch name {
		case "ttl":
			j.ttl, err = time.ParseDuration(value)
			if err == nil && j.ttl <= 0 {
				err = errors.New("it must be positive")
			}
		case "sign-method":
			j.method = signingMethod(value)
			if j.method == nil {
				err = errors.New("unknown; use one such as RS256, ES256, EdDSA or HS256")
			}
		case "pub-key":
			public, err = os.ReadFile(value)
		case "priv-key":
			private, err = os.ReadFile(value)
		default:
			err = errors.New("unknown option")
		}
		if err != nil {
			return nil, fmt.Errorf("%w: %s=%s: %w", ErrTokenSetting, name, value, err)
		}
	}
	if j.method == nil {
		return nil, fmt.Errorf("%w: jwt needs sign-method=NAME", ErrTokenSetting)
	}
	if err := j.keys(public, private); err != nil {
		return nil, fmt.Errorf("%w: the keys for %s: %w", ErrTokenSetting, j.method.Alg(), err)
	}
	if _, err := j.Token("", 0); err != nil && !errors.Is(err, ErrVerifyOnly) {
		return nil, fmt.Errorf("%w: the key does not work with %s: %w", ErrTokenSetting, j.method.Alg(), err)
	}
	return j, nil
}

// signingMethod finds a method that signs, in any case, and returns nil for another name.
func signingMethod(name string) jwt.SigningMethod {
	for _, known := range jwt.GetAlgorithms() {
		isSupported := known != "none" && !strings.HasPrefix(known, "ML-DSA")
		if isSupported && strings.EqualFold(known, name) {
			return jwt.GetSigningMethod(known)
		}
	}
	return nil
}

// keys parses the keys. A private key signs and verifies; with only a public
// key this member cannot create tokens.
func (j *JWT) keys(public, private []byte) error {
	if _, symmetric := j.method.(*jwt.SigningMethodHMAC); symmetric {
		if len(private) == 0 {
			return errors.New("priv-key is missing")
		}
		j.sign, j.verify = private, private
		return nil
	}
	if len(public) == 0 && len(private) == 0 {
		return errors.New("pub-key or priv-key is required")
	}
	if len(private) > 0 {
		key, err := j.privateKey(private)
		if err != nil {
			return fmt.Errorf("priv-key: %w", err)
		}
		j.sign, j.verify = key, key.Public()
	}
	if len(public) == 0 {
		return nil
	}
	key, err := j.publicKey(public)
	if err != nil {
		return fmt.Errorf("pub-key: %w", err)
	}
	if same, ok := key.(interface{ Equal(crypto.PublicKey) bool }); j.verify != nil && (!ok || !same.Equal(j.verify)) {
		return errors.New("pub-key does not belong to priv-key")
	}
	j.verify = key
	return nil
}

func (j *JWT) privateKey(pem []byte) (crypto.Signer, error) {
	pem, err := certificate.Check(pem)
	if err != nil {
		return nil, err
	}
	switch j.method.(type) {
	case *jwt.SigningMethodRSA, *jwt.SigningMethodRSAPSS:
		return jwt.ParseRSAPrivateKeyFromPEM(pem)
	case *jwt.SigningMethodECDSA:
		return jwt.ParseECPrivateKeyFromPEM(pem)
	}
	key, err := jwt.ParseEdPrivateKeyFromPEM(pem)
	if err != nil {
		return nil, err
	}
	return key.(ed25519.PrivateKey), nil // the parser returns no other type
}

func (j *JWT) publicKey(pem []byte) (crypto.PublicKey, error) {
	pem, err := certificate.Check(pem)
	if err != nil {
		return nil, err
	}
	switch j.method.(type) {
	case *jwt.SigningMethodRSA, *jwt.SigningMethodRSAPSS:
		return jwt.ParseRSAPublicKeyFromPEM(pem)
	case *jwt.SigningMethodECDSA:
		return jwt.ParseECPublicKeyFromPEM(pem)
	}
	return jwt.ParseEdPublicKeyFromPEM(pem)
}

// claims are the same as etcd's.
type claims struct {
	Username string  `json:"username"`
	Revision *uint64 `json:"revision"`
	jwt.RegisteredClaims
}

// Token returns a token for a user whose password was checked at an auth
// revision. It fails with ErrVerifyOnly.
func (j *JWT) Token(user string, revision uint64) (string, error) {
	if j.sign == nil {
		return "", ErrVerifyOnly
	}
	ends := jwt.NewNumericDate(time.Now().Add(j.ttl))
	token := jwt.NewWithClaims(j.method, claims{user, &revision, jwt.RegisteredClaims{ExpiresAt: ends}})
	text, err := token.SignedString(j.sign)
	if err != nil {
		return "", fmt.Errorf("sign a token: %w", err)
	}
	return text, nil
}

// Caller returns the user of a token. Every error is ErrInvalidToken.
func (j *JWT) Caller(text string) (Caller, error) {
	var c claims
	_, err := jwt.ParseWithClaims(text, &c, func(*jwt.Token) (any, error) { return j.verify, nil },
		jwt.WithValidMethods([]string{j.method.Alg()}))
	if err != nil || c.Revision == nil || c.Username == "" {
		return Caller{}, ErrInvalidToken
	}
	return Caller{Name: c.Username, Revision: *c.Revision}, nil
}
