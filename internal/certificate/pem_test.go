// SPDX-License-Identifier: Apache-2.0

package certificate

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"math/big"
	"strings"
	"testing"
	"unicode/utf16"
)

func certificate(t testing.TB, serial int64) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(serial)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func inUTF16(text string, order binary.AppendByteOrder) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func TestCertificates_AreReadHoweverTheFileWasSaved(t *testing.T) {
	one, two := certificate(t, 1), certificate(t, 2)
	both := one + two
	for name, text := range map[string]string{
		"as written":                    both,
		"a byte-order mark":             "\ufeff" + both,
		"Windows' line ends":            strings.ReplaceAll(both, "\n", "\r\n"),
		"a mark and Windows' line ends": "\ufeff" + strings.ReplaceAll(both, "\n", "\r\n"),
		"text above the first block":    "subject=CN = cleat\nissuer=CN = ACME\n" + both,
		"UTF-16 as Notepad saves it":    inUTF16("\ufeff"+strings.ReplaceAll(both, "\n", "\r\n"), binary.LittleEndian),
		"UTF-16, the other order":       inUTF16("\ufeff"+both, binary.BigEndian),
		"without the last line end":     strings.TrimSpace(both),
	} {
		certs, err := ParsePEM([]byte(text))
		if err != nil || len(certs) != 2 || certs[0].SerialNumber.Int64() != 1 || certs[1].SerialNumber.Int64() != 2 {
			t.Errorf("%s: %d certificates, %v", name, len(certs), err)
		}
	}
}

func TestCertificates_RefusalNamesTheCause(t *testing.T) {
	one := certificate(t, 1)
	block, _ := pem.Decode([]byte(one))
	lines := strings.SplitAfter(one, "\n")
	for name, c := range map[string]struct{ text, want string }{
		"nothing":            {"", "it is empty"},
		"binary":             {string(block.Bytes), "-inform der"},
		"only the base64":    {strings.Join(lines[1:len(lines)-2], ""), "are missing"},
		"a word processor":   {strings.ReplaceAll(one, "-----", "—–"), "word processor"},
		"something else":     {"hello", "not PEM"},
		"cut off":            {one + one[:200], "block 2 is corrupt"},
		"the first damaged":  {strings.Replace(one, lines[2], "*\n", 1) + one, "block 1 is corrupt"},
		"quoted in a mail":   {"> " + one + one, "block 1 is corrupt"},
		"indented":           {one + "  " + strings.ReplaceAll(one, "\n", "\n  "), "block 2 is corrupt, cut off or indented"},
		"joined in one line": {strings.TrimSpace(one) + one, "alone on a line"},
		"a second mark":      {"\ufeff" + one + "\ufeff" + one, "byte order mark"},
		"only CR":            {strings.ReplaceAll(one, "\n", "\r"), "LF or CRLF"},
		"a no-break space":   {one + strings.Replace(one, " ", "\u00a0", 1), "block 2 is corrupt"},
		"UTF-16, no mark":    {inUTF16(one, binary.LittleEndian), "in UTF-8"},
		"a key":              {"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n", `only "PRIVATE KEY"`},
	} {
		if _, err := ParsePEM([]byte(c.text)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

func FuzzBlocks(f *testing.F) {
	f.Add([]byte(certificate(f, 1)))
	f.Add([]byte("\xff\xfe-\x00"))
	f.Fuzz(func(t *testing.T, text []byte) {
		blocks, err := PEMBlocks(text)
		if (err == nil) != (len(blocks) > 0) {
			t.Errorf("%d blocks, %v", len(blocks), err)
		}
		if checked, err := Check(text); err == nil && len(beginLine.FindAll(checked, -1)) > len(blocks) {
			t.Errorf("a block of %q was skipped", text)
		}
	})
}
