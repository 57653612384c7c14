// SPDX-License-Identifier: Apache-2.0

// Package export reads and writes the file in which an administrator keeps the
// cluster key outside the cluster: the contents of cluster.key, encrypted with a
// passphrase in the armored age format (age-encryption.org/v1). The age program can
// decrypt it, too, even if there is no cleat any more.
//
// The invariant: without the passphrase nobody can read the file, or change it
// unnoticed.
//
// cleatctl writes such files; cleatctl and cleatd read them. Package pki parses the
// decrypted text.
package export

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/cleatd/cleat/internal/usertext"
)

const (
	// LeastPassphrase is the minimum length of a passphrase in characters. An
	// attacker with the file can guess offline, without a time limit.
	LeastPassphrase = 12

	// logWork is scrypt's work factor: a guess costs about a second and 256 MiB.
	// maxLogWork bounds the cost of reading a file from elsewhere.
	logWork    = 18
	maxLogWork = 20

	// maxBytes bounds the file and its contents. A key takes 0.1 KiB.
	maxBytes = 64 << 10
)

var (
	// ErrPassphrase means that the passphrase is wrong.
	ErrPassphrase = errors.New("export: the passphrase is wrong")
	// ErrWeak means that the passphrase is too short.
	ErrWeak = errors.New("export: the passphrase is too short")
	// ErrFile means that the file is corrupt, or not encrypted with a passphrase.
	ErrFile = errors.New("export: not an exported cluster key")
)

// Is reports whether a file looks like one that Encrypt wrote.
func Is(file []byte) bool {
	return bytes.HasPrefix(file, []byte(binaryHeader)) || bytes.HasPrefix(armored(file), []byte(armor.Header))
}

const binaryHeader = "age-encryption.org/"

// armored returns the text of an armored file without the white space around its lines. People
// keep it in password managers and paste it from terminals, and age's reader accepts no such space.
func armored(file []byte) []byte {
	lines := bytes.FieldsFunc(usertext.Decode(file), func(r rune) bool { return r == '\n' || r == '\r' })
	for i, line := range lines {
		lines[i] = bytes.TrimSpace(line)
	}
	return bytes.TrimSpace(bytes.Join(lines, []byte("\n")))
}

// Encrypt returns the text in encrypted form. The error is ErrWeak if the passphrase
// is too short.
func Encrypt(text []byte, passphrase string) ([]byte, error) {
	return encrypt(text, passphrase, logWork)
}

func encrypt(text []byte, passphrase string, work int) ([]byte, error) {
	if n := utf8.RuneCountInString(passphrase); n < LeastPassphrase {
		return nil, fmt.Errorf("%w: it has %d characters, it needs at least %d; five or six random words are good", ErrWeak, n, LeastPassphrase)
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	recipient.SetWorkFactor(work)
	var file bytes.Buffer
	armorer := armor.NewWriter(&file)
	w, err := age.Encrypt(armorer, recipient)
	if err != nil {
		return nil, fmt.Errorf("export: %w", err)
	}
	if _, err := w.Write(text); err != nil {
		return nil, fmt.Errorf("export: %w", err)
	}
	if err := errors.Join(w.Close(), armorer.Close()); err != nil {
		return nil, fmt.Errorf("export: %w", err)
	}
	return file.Bytes(), nil
}

// Decrypt returns the text of a file, armored or not. The error is ErrPassphrase or
// ErrFile.
func Decrypt(file []byte, passphrase string) ([]byte, error) {
	if len(file) > maxBytes {
		return nil, fmt.Errorf("%w: it has %d bytes, at most %d are read", ErrFile, len(file), maxBytes)
	}
	if passphrase == "" {
		return nil, fmt.Errorf("%w: it is empty", ErrPassphrase)
	}
	identity, err := age.NewScryptIdentity(passphrase)
	if err != nil {
		return nil, err
	}
	identity.SetMaxWorkFactor(maxLogWork)
	var from io.Reader = bytes.NewReader(file)
	if !bytes.HasPrefix(file, []byte(binaryHeader)) && Is(file) {
		from = armor.NewReader(bytes.NewReader(armored(file)))
	}
	r, err := age.Decrypt(from, identity)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, ErrPassphrase
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFile, err)
	}
	text, err := io.ReadAll(io.LimitReader(r, maxBytes))
	if err != nil {
		clear(text)
		return nil, fmt.Errorf("%w: %w", ErrFile, err)
	}
	return text, nil
}
