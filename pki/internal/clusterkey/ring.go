// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"encoding/pem"
	"fmt"
	"strings"

	"github.com/cleatd/cleat/internal/certificate"
)

// Ring is the cluster keys of a member: the one in use and, during a rotation,
// the next or the previous one. It never changes; nil is empty.
//
// Its text has one PEM block for each key. If systemd provides the first key as a
// credential, the others are sealed with it, so that the disk has no key in plain
// text:
//
//	CLEAT CLUSTER KEY          the key
//	CLEAT SEALED CLUSTER KEY   the key, sealed with another key of the ring
type Ring []Key

const (
	sealedKeyType  = "CLEAT SEALED CLUSTER KEY"
	roleClusterKey = "cluster key" // part of the sealed data: must not change

	// maxKeys bounds a ring. A member has two; an administrator may have joined
	// several files.
	maxKeys = 16
)

// ByID finds a key by its id in hexadecimal.
func (r Ring) ByID(id string) (Key, bool) {
	for _, k := range r {
		if k.ID() == id {
			return k, true
		}
	}
	return Key{}, false
}

// IDs returns the IDs of the keys.
func (r Ring) IDs() []string {
	ids := make([]string, len(r))
	for i, k := range r {
		ids[i] = k.ID()
	}
	return ids
}

func (r Ring) with(more ...Key) Ring {
	out := append(Ring{}, r...)
	for _, k := range more {
		if _, has := out.ByID(k.ID()); !has {
			out = append(out, k)
		}
	}
	return out
}

func (r Ring) only(ids ...string) Ring {
	var out Ring
	for _, id := range ids {
		if k, has := r.ByID(id); has {
			out = out.with(k)
		}
	}
	return out
}

// otherKeyError is the ErrClusterKey of a ring that has keys, but not the one that
// sealed the data.
type otherKeyError struct{ error }

func (e otherKeyError) Unwrap() error { return e.error }

// KeyFor returns the key that sealed the data. The error is ErrSealed if the data
// are not sealed, and ErrClusterKey if the ring lacks the key.
func (r Ring) KeyFor(what string, sealed []byte) (Key, error) {
	if len(sealed) < sealHeaderSize || sealed[0] != sealVersion {
		return Key{}, fmt.Errorf("%w: the %s has an unknown format (%d bytes)", ErrSealed, what, len(sealed))
	}
	k, has := r.ByID(SealedWith(sealed))
	switch {
	case has:
		return k, nil
	case len(r) == 0:
		return k, fmt.Errorf("%w: this member has none", ErrClusterKey)
	}
	return k, otherKeyError{fmt.Errorf("%w: the %s was sealed with cluster key %x, this member has %s",
		ErrClusterKey, what, sealed[1:sealHeaderSize], strings.Join(r.IDs(), ", "))}
}

// Encode returns the ring as text, without the keys of the credential. If there is a
// credential, its first key seals the others.
func (r Ring) Encode(credential Ring) []byte {
	var text bytes.Buffer
	for _, k := range r {
		block := &pem.Block{Type: clusterKeyType, Bytes: k.secret}
		if len(credential) > 0 {
			if _, has := credential.ByID(k.ID()); has {
				continue
			}
			block = &pem.Block{Type: sealedKeyType, Bytes: credential[0].sealBytes(roleClusterKey, k.secret)}
		}
		_ = pem.Encode(&text, block) // a Buffer never fails
	}
	return text.Bytes()
}

// Decode parses the text of a ring. Sealed keys in it must be sealed with an
// earlier key of the text or with one of credential. The error is ErrClusterKey or
// ErrSealed.
func Decode(text []byte, credential Ring) (Ring, error) {
	text, err := certificate.Check(text)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrClusterKey, err)
	}
	var r Ring
	for n := 0; ; n++ {
		var block *pem.Block
		block, text = pem.Decode(text)
		if block == nil {
			break
		}
		if n == maxKeys {
			return nil, fmt.Errorf("%w: it has more than %d keys", ErrClusterKey, maxKeys)
		}
		k, err := decodeKeyBlock(block, credential.with(r...))
		clear(block.Bytes)
		if err != nil {
			return nil, err
		}
		r = r.with(k)
	}
	if len(bytes.TrimSpace(text)) > 0 {
		return nil, fmt.Errorf("%w: unexpected text after the keys", ErrClusterKey)
	}
	return r, nil
}

func decodeKeyBlock(block *pem.Block, by Ring) (Key, error) {
	switch block.Type {
	case clusterKeyType:
		return New(block.Bytes)
	case sealedKeyType:
		return by.unsealKey(block.Bytes)
	}
	return Key{}, fmt.Errorf("%w: it has a %q block", ErrClusterKey, block.Type)
}

// unsealKey decrypts a cluster key that another key of the ring sealed.
func (r Ring) unsealKey(sealed []byte) (Key, error) {
	by, err := r.KeyFor("next "+roleClusterKey, sealed)
	if err != nil {
		return Key{}, err
	}
	secret, err := by.unsealBytes(roleClusterKey, sealed)
	if err != nil {
		return Key{}, err
	}
	defer clear(secret)
	return New(secret)
}
