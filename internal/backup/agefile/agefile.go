// SPDX-License-Identifier: Apache-2.0

// Package agefile encrypts and decrypts backups in the age format (age-encryption.org/v1),
// and parses the keys for that. No error quotes a key, because it may be a secret one.
//
// Members encrypt, and hold only recipients. Restores and verifications decrypt.
package agefile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/cleatd/cleat/internal/durable"
)

// ErrIdentity means that no identity was given, or that none fits.
var ErrIdentity = errors.New("the backup is encrypted")

// IsEncrypted reports whether a file with these first 32 bytes is in age's binary format.
func IsEncrypted(head []byte) bool { return bytes.HasPrefix(head, []byte("age-encryption.org/")) }

// Ciphertext is an encrypted stream whose size is known in advance.
type Ciphertext struct {
	io.Reader
	size int64
}

// Size returns the size in bytes.
func (c Ciphertext) Size() int64 { return c.size }

// Encrypt returns the ciphertext of size bytes. There must be a recipient.
//
// It pads the header so that both sizes are equal modulo 512. A listing therefore reveals
// a truncated snapshot by the same rule whether or not it is encrypted.
func Encrypt(from io.Reader, size int64, to []age.Recipient) (Ciphertext, error) {
	const chunkSize, tagSize = 64 << 10, 16
	first := &padded{Recipient: to[0]}
	to = slices.Concat([]age.Recipient{first}, to[1:])
	var header bytes.Buffer
	if _, err := age.Encrypt(&header, to...); err != nil {
		return Ciphertext{}, err
	}
	overhead := int64(header.Len()) + tagSize*max(1, (size+chunkSize-1)/chunkSize)
	first.padding = -overhead & 511
	encrypted, err := age.EncryptReader(from, to...)
	return Ciphertext{encrypted, size + overhead + first.padding}, err
}

// padded adds a stanza of an unknown type, which age's specification tells readers to ignore.
type padded struct {
	age.Recipient
	padding int64
}

func (p *padded) WrapWithLabels(key []byte) (stanzas []*age.Stanza, labels []string, err error) {
	if labeled, ok := p.Recipient.(age.RecipientWithLabels); ok {
		stanzas, labels, err = labeled.WrapWithLabels(key)
	} else {
		stanzas, err = p.Wrap(key)
	}
	return append(stanzas, &age.Stanza{Type: "padding", Args: []string{strings.Repeat("0", 1+int(p.padding))}}), labels, err
}

// Decrypt returns the plaintext, which is complete only after io.EOF. The error wraps
// ErrIdentity if ids is empty or none fits.
func Decrypt(from io.Reader, ids []age.Identity) (io.Reader, error) {
	if len(ids) == 0 {
		return nil, fmt.Errorf("%w: add --identity FILE with the secret key of one of its backup-recipients", ErrIdentity)
	}
	plain, err := age.Decrypt(from, ids...)
	if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
		return nil, fmt.Errorf("%w for another key: give --identity the secret key of one of the backup-recipients that were set when it was saved", ErrIdentity)
	}
	if err != nil {
		return nil, fmt.Errorf("decrypt the backup: %w", err)
	}
	return plain, nil
}

// DecryptToTemp is [Decrypt] into an unlinked file in dir, which it returns at offset 0. It
// calls pause, unless that is nil, after each 128 KiB, and gives up if pause fails.
func DecryptToTemp(from io.Reader, ids []age.Identity, dir string, pause func() error) (*os.File, error) {
	plain, err := Decrypt(from, ids)
	if err != nil {
		return nil, err
	}
	to, err := durable.CreateUnlinked(dir)
	if err != nil {
		return nil, err
	}
	for err == nil {
		if _, err = io.CopyN(to, plain, 128<<10); err == nil && pause != nil {
			err = pause()
		}
	}
	if err == io.EOF { // age reports a truncated file with other errors
		_, err = to.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("decrypt the backup: %w", err), to.Close())
	}
	return to, nil
}
