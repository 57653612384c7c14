// SPDX-License-Identifier: Apache-2.0

//go:build integration

package agefile

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// Debian's age ignores the padding. It is too old for post-quantum keys.
func TestEncrypt_IsReadableByAge(t *testing.T) {
	if _, err := exec.LookPath("age"); err != nil {
		t.Skip("age is not installed")
	}
	key := filepath.Join(t.TempDir(), "key.txt")
	if err := os.WriteFile(key, []byte(keygenFile), 0o600); err != nil {
		t.Fatal(err)
	}
	plain := bytes.Repeat([]byte("marker"), 50_000)
	command := exec.CommandContext(t.Context(), "age", "-d", "-i", key)
	command.Stdin, command.Stderr = bytes.NewReader(encrypted(t, plain, other.Recipient(), classic.Recipient())), t.Output()
	if got, err := command.Output(); err != nil || !bytes.Equal(got, plain) {
		t.Errorf("age wrote %d bytes, %v, want %d", len(got), err, len(plain))
	}
}
