// SPDX-License-Identifier: Apache-2.0

package certificate

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"

	"github.com/cleatd/cleat/internal/usertext"
)

// This file reads PEM files with encoding/pem, and reports the blocks that it skips.
// Without that, a corrupt or indented certificate would be missing from a bundle with no error.
// A file may have a byte order mark.

var (
	beginLine  = regexp.MustCompile(`-----BEGIN[^-\n]*-----`) // also within a line, where encoding/pem skips it
	bareBase64 = regexp.MustCompile(`^MI[A-Za-z0-9+/=\s]+$`)
)

// Check returns the text in UTF-8, for a library that calls encoding/pem itself. It fails
// if [PEMBlocks] does.
func Check(text []byte) ([]byte, error) {
	if _, err := PEMBlocks(text); err != nil {
		return nil, err
	}
	return usertext.Decode(text), nil
}

// PEMBlocks returns all PEM blocks of a text. It fails if there is none, with the
// probable cause, or if encoding/pem skips one.
func PEMBlocks(text []byte) ([]*pem.Block, error) {
	text = usertext.Decode(text)
	var blocks []*pem.Block
	rest := text
	for {
		block, after := pem.Decode(rest)
		consumed := rest[:len(rest)-len(after)]
		if block == nil || len(beginLine.FindAll(consumed, 2)) > 1 {
			break
		}
		blocks = append(blocks, block)
		rest = after
	}
	if beginLine.Match(rest) {
		return nil, fmt.Errorf("PEM block %d is corrupt, cut off or indented: its BEGIN and END must each be "+
			"alone on a line that ends with LF or CRLF, without invisible characters such as a byte order mark", len(blocks)+1)
	}
	if len(blocks) == 0 {
		return nil, whyNoBlock(text)
	}
	return blocks, nil
}

func whyNoBlock(text []byte) error {
	trimmed := bytes.TrimSpace(text)
	switch {
	case len(trimmed) == 0:
		return errors.New("it is empty")
	case text[0] == 0x30 && len(text) > 1 && text[1] >= 0x80: // an ASN.1 sequence of more than 127 bytes
		return errors.New("it is binary (DER or PKCS #12), not PEM: " +
			"convert it with openssl x509 -inform der, or openssl pkcs12 -nodes")
	case bytes.IndexByte(text, 0) >= 0:
		return errors.New("it is binary, or UTF-16 without a byte order mark: save it as PEM in UTF-8")
	case bareBase64.Match(trimmed):
		return errors.New("the lines -----BEGIN …----- and -----END …----- are missing: copy the whole file again")
	case bytes.Contains(trimmed, []byte("BEGIN ")):
		return errors.New("the line with BEGIN does not start and end with five hyphens: " +
			"a word processor may have replaced them; copy the original file again")
	}
	return errors.New("it has no line -----BEGIN …-----, so it is not PEM")
}

// ParsePEM returns the certificates of a text, and ignores other blocks.
func ParsePEM(text []byte) ([]*x509.Certificate, error) {
	blocks, err := PEMBlocks(text)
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
		return nil, fmt.Errorf("it contains no certificate, only %q: convert that with openssl x509 -in FILE",
			blocks[0].Type)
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
