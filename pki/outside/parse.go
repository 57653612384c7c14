// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatd/cleat/internal/certificate"
)

func parseCAs(texts [][]byte) (*content, error) {
	cas, err := certificate.ParsePEM(texts[0])
	var raw []string
	for _, ca := range cas {
		raw = append(raw, string(ca.Raw))
	}
	return &content{certificates: cas, pool: forVerification(cas), digest: digestOf(raw)}, err
}

// parseCAsAndCRLs also reads the revocation lists of a bundle. To skip them would
// admit the clients that the administrator has revoked.
func parseCAsAndCRLs(texts [][]byte) (*content, error) {
	parsed, err := parseCAs(texts)
	if err != nil || !slices.Contains(blockTypes(texts[0]), crlBlock) {
		return parsed, err
	}
	lists, err := parseCRLs(texts)
	if err != nil {
		return nil, err
	}
	parsed.crls, parsed.digest = lists.crls, digestOf([]string{parsed.digest, lists.digest})
	return parsed, nil
}

// parsePair accepts the chain in any order. The key is in the last text.
func parsePair(texts [][]byte) (*content, error) {
	rest, err := certificate.ParsePEM(texts[0])
	if err != nil {
		return nil, err
	}
	key, err := findKey(texts[len(texts)-1])
	if err != nil {
		return nil, err
	}
	var pair tls.Certificate
	if !slices.ContainsFunc(rest, func(c *x509.Certificate) bool {
		pair, err = tls.X509KeyPair(certificate.Encode(c), key)
		return err == nil
	}) {
		return nil, fmt.Errorf("the key fits none of the certificates (%w)", err)
	}
	chain := []*x509.Certificate{pair.Leaf}
	for rest = slices.DeleteFunc(rest, pair.Leaf.Equal); len(rest) > 0; {
		last := chain[len(chain)-1]
		next := rest[max(0, slices.IndexFunc(rest, func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, last.RawIssuer) }))]
		chain, rest, pair.Certificate = append(chain, next), slices.DeleteFunc(rest, next.Equal), append(pair.Certificate, next.Raw)
	}
	// The certificate is its own root here, so this checks only its time and usage.
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: certificate.Pool(pair.Leaf)}); err != nil {
		return nil, fmt.Errorf("clients would refuse it as a server's: %w", err)
	}
	return &content{certificates: chain, pair: &pair}, nil
}

func findKey(text []byte) ([]byte, error) {
	blocks, err := certificate.PEMBlocks(text)
	if err != nil {
		return nil, fmt.Errorf("the key cannot be read: %w", err)
	}
	for _, block := range blocks {
		if strings.Contains(block.Type+block.Headers["Proc-Type"], "ENCRYPTED") {
			return nil, errors.New("the key has a passphrase: remove that with openssl pkey")
		}
		if strings.HasSuffix(block.Type, "PRIVATE KEY") {
			return pem.EncodeToMemory(block), nil
		}
	}
	return nil, fmt.Errorf("there is no private key, only %q: set key-file to the key's file", blocks[0].Type)
}

// blockTypes returns the distinct types of the PEM blocks in a text, sorted.
func blockTypes(text []byte) (types []string) {
	blocks, _ := certificate.PEMBlocks(text) // a revocation list in DER has none
	for _, block := range blocks {
		types = append(types, block.Type)
	}
	slices.Sort(types)
	return slices.Compact(types)
}

// reads reports whether the source reads or expects PEM blocks of this type.
func (s source) reads(blockType string) bool {
	switch s.setting {
	case crlSetting:
		return blockType == crlBlock
	case certSetting:
		return blockType == "CERTIFICATE" || blockType == "EC PARAMETERS" || strings.HasSuffix(blockType, "PRIVATE KEY")
	}
	return blockType == "CERTIFICATE" || blockType == crlBlock
}
