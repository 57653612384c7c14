// SPDX-License-Identifier: Apache-2.0

package export

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func saved(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestPassphrase_HoweverTheFileWasSaved(t *testing.T) {
	utf16 := "\xff\xfe" + strings.Join(append(strings.Split(passphrase+"\r\n", ""), ""), "\x00")
	for _, text := range []string{passphrase, passphrase + "\nmore", "\ufeff" + passphrase + "\r\n", " " + passphrase + " \n", utf16} {
		if got, err := Passphrase(saved(t, "pass", text), "", false); err != nil || got != passphrase {
			t.Errorf("%q is read as %q, %v", text, got, err)
		}
	}
	if _, err := Passphrase(saved(t, "pass", "\ufeff\r\n"), "", false); !errors.Is(err, ErrAsk) {
		t.Errorf("an empty line: %v", err)
	}
	if _, err := Passphrase(saved(t, "pass", utf16[2:]), "", false); !errors.Is(err, ErrAsk) {
		t.Errorf("UTF-16 without a byte order mark: %v", err)
	}
}

// Older versions took the byte-order mark of the file for a part of the passphrase.
func TestRead_DecryptsWithTheLineExactlyAsItIsInTheFile(t *testing.T) {
	for _, line := range []string{"\ufeff" + passphrase, passphrase + " ", passphrase} {
		file, err := encrypt([]byte(text), line, cheap)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := Read(saved(t, "key.age", string(file)), saved(t, "pass", line+"\r\n")); err != nil || string(got) != text {
			t.Errorf("%q: read %q, %v", line, got, err)
		}
	}
	if _, err := Read(saved(t, "key.age", string(exported(t))), saved(t, "pass", "six other words\n")); !errors.Is(err, ErrPassphrase) {
		t.Errorf("with a wrong passphrase: %v", err)
	}
}

func TestRead_TakesAPlainKeyHoweverItWasSaved(t *testing.T) {
	utf16 := "\xff\xfe" + strings.Join(append(strings.Split(text, ""), ""), "\x00")
	if got, err := Read(saved(t, "cluster.key", utf16), ""); err != nil || string(got) != text {
		t.Errorf("read %q, %v", got, err)
	}
}
