// SPDX-License-Identifier: Apache-2.0

package agefile

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"filippo.io/age"
	"filippo.io/age/armor"
)

var (
	public, secret = classic.Recipient().String(), classic.String()
	keygenFile     = "# created: 2026-12-20T12:00:00Z\n# public key: " + public + "\n" + secret + "\n"
)

func checkRefusal(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(strings.ToUpper(err.Error()), secret[20:40]) {
		t.Errorf("%v, want an error with %q and without the secret key", err, want)
	}
}

func TestParseRecipients(t *testing.T) {
	pq := hybrid.Recipient().String()
	for _, texts := range [][]string{nil, {public, " “" + public + "”\r\n", strings.ToUpper(public)}, {pq, pq}} {
		if got, err := ParseRecipients(texts); err != nil || len(got) != len(texts) || (got == nil) != (texts == nil) {
			t.Errorf("%q: %v, %v", texts, got, err)
		}
	}
	for text, want := range map[string]string{
		secret:                      "recipient 2 is a secret key",
		strings.ToLower(secret):     "is a secret key",
		public + " " + secret:       "is a secret key",
		keygenFile:                  "is a secret key",
		hybrid.String():             "is a secret key",
		"age1" + secret[16:]:        "mistyped",
		public[:61]:                 "mistyped",
		"age1ssh" + public[7:]:      "mistyped",
		pq[:100]:                    "mistyped",
		"":                          "not an age public key",
		"/etc/cleat/recipients.txt": "not an age public key",
		"ssh-ed25519 AAAAC3Nz me@a": "SSH keys and age plugins",
		"age1yubikey1qwt50d05nh5":   "SSH keys and age plugins",
		pq:                          "use keys of one kind",
	} {
		_, err := ParseRecipients([]string{public, text})
		checkRefusal(t, err, want)
	}
}

func TestParseIdentities_AsPeopleSaveThem(t *testing.T) {
	inUTF16 := func(order binary.ByteOrder, text string) string {
		return string(must(binary.Append(nil, order, utf16.Encode([]rune(text)))))
	}
	crlf := strings.ReplaceAll(keygenFile, "\n", "\r\n")
	for _, text := range []string{
		keygenFile, crlf, strings.ReplaceAll(keygenFile, "\n", "\r"), secret, "\ufeff" + secret, "  '" + secret + "' # mine\n\n",
		inUTF16(binary.LittleEndian, "\ufeff"+crlf), inUTF16(binary.BigEndian, crlf), strings.ToLower(secret),
		"Public key: " + public + "\n" + keygenFile, "# " + other.String() + "\n" + secret,
	} {
		if got, err := ParseIdentities([]byte(text)); err != nil || len(got) != 1 || fmt.Sprint(got[0]) != secret {
			t.Errorf("%q: %v, %v", text, got, err)
		}
	}
	if got, err := ParseIdentities([]byte(keygenFile + hybrid.String())); err != nil || len(got) != 2 {
		t.Errorf("two keys: %v, %v", got, err)
	}
	for text, want := range map[string]string{
		"":                                    "has no line",
		public:                                "only a public key",
		crlf[:len(crlf)-3]:                    "line 3 is incomplete",
		secret + " " + secret:                 "alone on one line",
		armor.Header + "\r\nYWdl":             "passphrase",
		"age-encryption.org/v1\n-> scrypt":    "passphrase",
		"-----BEGIN OPENSSH PRIVATE KEY-----": "SSH keys",
		"AGE-PLUGIN-YUBIKEY-1QQQ":             "age plugins",
	} {
		_, err := ParseIdentities([]byte(text))
		checkRefusal(t, err, want)
	}
}

func TestReadIdentityFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key.txt")
	_, err := ReadIdentityFile(path)
	checkRefusal(t, err, "key.txt: no such file")
	_, err = ReadIdentityFile(secret)
	checkRefusal(t, err, "not the key itself")
	_, err = ReadIdentityFile("/dev/zero")
	checkRefusal(t, err, "too large")

	if err := os.WriteFile(path, []byte(keygenFile), 0o600); err != nil {
		t.Fatal(err)
	}
	defer func(stdin *os.File) { os.Stdin = stdin }(os.Stdin)
	os.Stdin = must(os.Open(path))
	defer os.Stdin.Close()
	for _, name := range []string{path, "-"} {
		if text, err := ReadIdentityFile(name); err != nil || string(text) != keygenFile {
			t.Errorf("%s: %q, %v", name, text, err)
		}
	}
}

func FuzzParseKeys(f *testing.F) {
	for _, seed := range []string{keygenFile, public, secret, hybrid.String(), "\xff\xfe#\x00", "age1tpm1q"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		ids, err := ParseIdentities([]byte(text))
		if len(ids) == 0 {
			checkRefusal(t, err, "")
		}
		var to []age.Recipient
		to, err = ParseRecipients([]string{text})
		if len(to) != 1 {
			checkRefusal(t, err, "")
			return
		}
		encrypted(t, []byte(text), to...)
	})
}
