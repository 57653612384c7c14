// SPDX-License-Identifier: Apache-2.0

package export

import (
	"bytes"
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/unraced"
)

const (
	text       = "-----BEGIN CLEAT CLUSTER KEY-----\nAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=\n-----END CLEAT CLUSTER KEY-----\n"
	passphrase = "six words that nobody else knows"
	cheap      = 10
)

func exported(t testing.TB) []byte {
	t.Helper()
	file, err := encrypt([]byte(text), passphrase, cheap)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

func TestExport_EncryptsAndDecrypts(t *testing.T) {
	file := exported(t)
	got, err := Decrypt(file, passphrase)
	if err != nil || string(got) != text {
		t.Fatalf("read %q (%v)", got, err)
	}
	if !Is(file) || Is([]byte(text)) {
		t.Error("the file is not recognized")
	}
	if bytes.Contains(file, []byte("AQEBAQEB")) || bytes.Contains(file, []byte("CLUSTER")) {
		t.Error("the file contains the plain text")
	}
	again := exported(t)
	if bytes.Equal(file, again) {
		t.Error("two files are the same")
	}
	if _, err := Decrypt(append([]byte("\n"), append(file, '\n', '\n')...), passphrase); err != nil {
		t.Errorf("with lines around it: %v", err)
	}
	if saved := append([]byte("\ufeff"), bytes.ReplaceAll(file, []byte("\n"), []byte("\r\n"))...); !Is(saved) {
		t.Error("the file is not recognized as Notepad saves it")
	} else if _, err := Decrypt(saved, passphrase); err != nil {
		t.Errorf("as Notepad saves it: %v", err)
	}
}

func TestExport_RefusesAWrongPassphrase(t *testing.T) {
	file := exported(t)
	for _, wrong := range []string{"", "six words that nobody else knew", passphrase + " "} {
		if got, err := Decrypt(file, wrong); !errors.Is(err, ErrPassphrase) || got != nil {
			t.Errorf("%q: %q, %v", wrong, got, err)
		}
	}
}

func TestExport_RefusesAWeakPassphrase(t *testing.T) {
	for _, weak := range []string{"", "short", strings.Repeat("ä", LeastPassphrase-1)} {
		if _, err := Encrypt([]byte(text), weak); !errors.Is(err, ErrWeak) {
			t.Errorf("%q: %v", weak, err)
		}
	}
}

func TestExport_RefusesAChangedFile(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	file := exported(t)
	for at := range file {
		for _, change := range []byte{1, 0x20} {
			corrupt := bytes.Clone(file)
			corrupt[at] ^= change
			if got, err := Decrypt(corrupt, passphrase); err == nil && string(got) != text {
				t.Fatalf("byte %d changed: read %q", at, got)
			}
		}
	}
	for _, cut := range []int{0, 1, len(file) / 2, len(file) - 10} {
		if _, err := Decrypt(file[:cut], passphrase); !errors.Is(err, ErrFile) {
			t.Errorf("cut to %d bytes: %v", cut, err)
		}
	}
	if _, err := Decrypt(make([]byte, maxBytes+1), passphrase); !errors.Is(err, ErrFile) {
		t.Errorf("too large: %v", err)
	}
}

func TestExport_RefusesAFileThatNeedsTooMuchWork(t *testing.T) {
	file := exported(t)
	dear := bytes.Replace(decodeArmor(t, file), []byte(" 10\n"), []byte(" 30\n"), 1)
	if _, err := Decrypt(dear, passphrase); !errors.Is(err, ErrFile) {
		t.Errorf("%v, want ErrFile", err)
	}
}

func decodeArmor(t *testing.T, file []byte) []byte {
	t.Helper()
	var lines []string
	for line := range strings.Lines(string(file)) {
		if !strings.HasPrefix(line, "---") {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	command := exec.Command("base64", "-d")
	command.Stdin = strings.NewReader(strings.Join(lines, ""))
	raw, err := command.Output()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// Any file is either read or refused with one of two errors, with bounded work.
func FuzzDecrypt(f *testing.F) {
	file := exported(f)
	f.Add(file)
	f.Add(file[:len(file)/2])
	f.Add([]byte("age-encryption.org/v1\n-> scrypt AAAAAAAAAAAAAAAAAAAAAA 10\n"))
	f.Add([]byte(text))
	f.Fuzz(func(t *testing.T, file []byte) {
		if bytes.Contains(file, []byte(" 1")) && len(file) > 4<<10 {
			t.Skip("work that is allowed, but slow to fuzz")
		}
		got, err := Decrypt(file, passphrase)
		if err == nil && string(got) != text {
			t.Fatalf("read %q", got)
		}
		if err != nil && !errors.Is(err, ErrFile) && !errors.Is(err, ErrPassphrase) {
			t.Fatalf("unexpected error %v", err)
		}
	})
}

func TestDecrypt_IgnoresSpaceAroundTheLines(t *testing.T) {
	file, err := encrypt([]byte(text), passphrase, cheap)
	if err != nil {
		t.Fatal(err)
	}
	for _, lineEnd := range []string{"  \n", "\n    ", "\r", "\r\n"} {
		pasted := bytes.ReplaceAll(file, []byte("\n"), []byte(lineEnd))
		if got, err := Decrypt(pasted, passphrase); err != nil || string(got) != text {
			t.Errorf("with %q: %q, %v", lineEnd, got, err)
		}
	}
}
