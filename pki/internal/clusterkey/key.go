// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"crypto"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"slices"
)

// The format of a sealed key:
//
//	1 byte    version, 1
//	8 bytes   id of the cluster key that sealed it
//	12 bytes  nonce, random
//	the rest  AES-256-GCM of the PKCS #8 form, with its tag
//
// The additional data are the first nine bytes and the key's role, so that one
// sealed key cannot replace another.
const (
	sealVersion    = 1
	clusterIDSize  = 8
	sealHeaderSize = 1 + clusterIDSize
	clusterKeySize = 32
	clusterKeyType = "CLEAT CLUSTER KEY" // PEM block in File
)

// The roles of sealed keys. They are part of the sealed data and must not change.
const (
	RoleRoot         = "root"
	RoleIntermediate = "intermediate"
)

// Key encrypts the CA's private keys. Every member that can issue
// certificates has it. It is never replicated, and never part of a backup.
type Key struct {
	id     [clusterIDSize]byte
	secret []byte // the id and the cipher are derived from it
	aead   cipher.AEAD
}

// New derives the id and the cipher from the secret. The id distinguishes
// a wrong key from corrupt data and reveals nothing of either.
func New(secret []byte) (Key, error) {
	var k Key
	if len(secret) != clusterKeySize {
		return k, fmt.Errorf("%w: it has %d bytes, not %d", ErrClusterKey, len(secret), clusterKeySize)
	}
	id, err := hkdf.Key(sha256.New, secret, nil, "cleat cluster key id", clusterIDSize)
	if err != nil {
		return k, err
	}
	sealing, err := hkdf.Key(sha256.New, secret, nil, "cleat seals CA keys", 32)
	if err != nil {
		return k, err
	}
	block, err := aes.NewCipher(sealing)
	if err != nil {
		return k, err
	}
	k.aead, err = cipher.NewGCMWithRandomNonce(block)
	copy(k.id[:], id)
	k.secret = slices.Clone(secret)
	return k, err
}

func generate() (Key, error) {
	secret := make([]byte, clusterKeySize)
	defer clear(secret)
	_, _ = rand.Read(secret) // never fails: crypto/rand exits the program instead
	return New(secret)
}

// Seal encrypts a private key.
func (k Key) Seal(role string, private crypto.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, fmt.Errorf("seal the %s key: %w", role, err)
	}
	defer clear(der)
	return k.sealBytes(role, der), nil
}

func (k Key) sealBytes(role string, secret []byte) []byte {
	header := append([]byte{sealVersion}, k.id[:]...)
	return k.aead.Seal(header, nil, secret, additionalData(header, role))
}

// Unseal decrypts a private key that was sealed for the role. The error is
// ErrClusterKey if another cluster key sealed it, and ErrSealed if it is corrupt or
// has another role.
func (k Key) Unseal(role string, sealed []byte) (crypto.Signer, error) {
	der, err := k.unsealBytes(role, sealed)
	if err != nil {
		return nil, err
	}
	defer clear(der)
	private, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, fmt.Errorf("%w: the %s key: %w", ErrSealed, role, err)
	}
	signer, ok := private.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("%w: the %s key cannot sign", ErrSealed, role)
	}
	return signer, nil
}

// unsealBytes decrypts what sealBytes encrypted. Its errors are those of Unseal.
func (k Key) unsealBytes(role string, sealed []byte) ([]byte, error) {
	if len(sealed) < sealHeaderSize || sealed[0] != sealVersion {
		return nil, fmt.Errorf("%w: the %s key has an unknown format (%d bytes)", ErrSealed, role, len(sealed))
	}
	header := sealed[:sealHeaderSize]
	if !bytes.Equal(header[1:], k.id[:]) {
		return nil, fmt.Errorf("%w: the %s key was sealed with another cluster key", ErrClusterKey, role)
	}
	secret, err := k.aead.Open(nil, nil, sealed[sealHeaderSize:], additionalData(header, role))
	if err != nil {
		return nil, fmt.Errorf("%w: the %s key", ErrSealed, role)
	}
	return secret, nil
}

// SealedWith returns the ID of the key that sealed the data; "" if they are too short.
func SealedWith(sealed []byte) string {
	if len(sealed) < sealHeaderSize {
		return ""
	}
	return hex.EncodeToString(sealed[1:sealHeaderSize])
}

func additionalData(header []byte, role string) []byte {
	return slices.Concat(header, []byte(role))
}

// ID identifies the key without revealing anything of it.
func (k Key) ID() string { return hex.EncodeToString(k.id[:]) }

// String returns the id, so that no log prints the key.
func (k Key) String() string { return "cluster key " + k.ID() }

// GoString is String.
func (k Key) GoString() string { return k.String() }
