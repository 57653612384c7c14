// SPDX-License-Identifier: Apache-2.0

// Package pemtext reads PEM as people and their programs save it: with a byte-order
// mark, in UTF-16, with the line ends of Windows, indented, or joined from several
// files. encoding/pem skips what it does not recognize, so that the first certificate
// of such a file would be missing without an error.
//
// All of cleat reads PEM through this package.
package pemtext

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"

	"github.com/cleatd/cleat/internal/usertext"
)

var (
	joined = regexp.MustCompile(`-----[ \t]*(-----BEGIN )`)
	begin  = regexp.MustCompile(`-----BEGIN [^-\n]*-----`) // also within a line, where encoding/pem skips it
	base64 = regexp.MustCompile(`^MI[A-Za-z0-9+/=\s]+$`)
)

// Normalize returns the text as encoding/pem reads it: in UTF-8 without marks, each
// line by itself and without a margin.
func Normalize(text []byte) []byte {
	text = usertext.Decode(text)
	for _, r := range []struct{ old, new string }{
		{"\ufeff", ""}, {"\u200b", ""}, {"\u00a0", " "}, {"\r\n", "\n"}, {"\r", "\n"},
	} {
		text = bytes.ReplaceAll(text, []byte(r.old), []byte(r.new))
	}
	plain := make([]byte, 0, len(text)+1)
	for line := range bytes.SplitSeq(joined.ReplaceAll(text, []byte("-----\n$1")), []byte("\n")) {
		plain = append(append(plain, bytes.Trim(line, " \t")...), '\n')
	}
	return plain[:len(plain)-1]
}

// Blocks returns all PEM blocks of a text. It fails if there is none, with the
// probable cause, or if one of them is corrupt.
func Blocks(text []byte) ([]*pem.Block, error) {
	var blocks []*pem.Block
	for rest := Normalize(text); ; {
		block, after := pem.Decode(rest)
		read, want := rest, 0
		if block != nil {
			read, want = rest[:len(rest)-len(after)], 1
		}
		if len(begin.FindAll(read, -1)) > want {
			return nil, fmt.Errorf("PEM block %d is corrupt, cut off, or has other text on its first line: copy the whole file again", len(blocks)+1)
		}
		if block == nil {
			break
		}
		blocks, rest = append(blocks, block), after
	}
	if len(blocks) == 0 {
		return nil, missing(text)
	}
	return blocks, nil
}

func missing(text []byte) error {
	plain := bytes.TrimSpace(Normalize(text))
	switch {
	case len(plain) == 0:
		return errors.New("it is empty")
	case text[0] == 0x30 && len(text) > 1 && text[1] >= 0x80:
		return errors.New("it is binary (DER or PKCS #12), not PEM: convert it with openssl x509 -inform der, or openssl pkcs12 -nodes")
	case base64.Match(plain):
		return errors.New("the lines -----BEGIN …----- and -----END …----- are missing: copy the whole file again")
	case bytes.Contains(plain, []byte("BEGIN ")):
		return errors.New("the line with BEGIN does not start and end with five hyphens: a word processor may have replaced them; copy the original file again")
	}
	return errors.New("it has no line -----BEGIN …-----, so it is not PEM")
}

// Certificates returns the certificates of a text, and ignores other blocks.
func Certificates(text []byte) ([]*x509.Certificate, error) {
	blocks, err := Blocks(text)
	if err != nil {
		return nil, fmt.Errorf("it contains no certificate that can be read: %w", err)
	}
	var certs []*x509.Certificate
	for n, block := range blocks {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("PEM block %d: %w", n+1, err)
		}
		certs = append(certs, c)
	}
	if len(certs) == 0 && IsOtherCertificate(blocks[0].Type) {
		return nil, fmt.Errorf("it contains no certificate, only %q: convert that with openssl x509 -in FILE", blocks[0].Type)
	}
	if len(certs) == 0 {
		return nil, fmt.Errorf("it contains no certificate, only %q", blocks[0].Type)
	}
	return certs, nil
}

// IsOtherCertificate reports whether a type of block is one of OpenSSL's further forms of a
// certificate. Certificates ignores them, as etcd does: their trust settings may reject it.
func IsOtherCertificate(blockType string) bool {
	return blockType == "TRUSTED CERTIFICATE" || blockType == "X509 CERTIFICATE"
}
