// SPDX-License-Identifier: Apache-2.0

package agefile

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"

	"filippo.io/age"

	"github.com/cleatd/cleat/test/support/testage"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

var (
	classic, other = testage.NewIdentity(), testage.NewIdentity()
	hybrid         = must(age.GenerateHybridIdentity())
)

func encrypted(t testing.TB, plain []byte, to ...age.Recipient) []byte {
	t.Helper()
	c := must(Encrypt(bytes.NewReader(plain), int64(len(plain)), to))
	data := must(io.ReadAll(c))
	if int64(len(data)) != c.Size() || len(data)%512 != len(plain)%512 || !IsEncrypted(data[:32]) {
		t.Fatalf("%d bytes became %d, announced as %d", len(plain), len(data), c.Size())
	}
	return data
}

func TestEncrypt_KeepsTheSizeModulo512(t *testing.T) {
	for id, to := range map[age.Identity][]age.Recipient{
		classic: {classic.Recipient()},
		other:   {classic.Recipient(), other.Recipient()},
		hybrid:  {hybrid.Recipient(), hybrid.Recipient()},
	} {
		for _, size := range []int{0, 32, 64<<10 - 1, 64 << 10, 64<<10 + 1, 128 << 10, 1<<20 + 32} {
			plain, dir := bytes.Repeat([]byte{'x'}, size), t.TempDir()
			f := must(DecryptToTemp(bytes.NewReader(encrypted(t, plain, to...)), []age.Identity{id}, dir, nil))
			if !bytes.Equal(must(io.ReadAll(f)), plain) {
				t.Errorf("%d bytes decrypt to others", size)
			}
			if left := must(os.ReadDir(dir)); len(left) > 0 || f.Close() != nil {
				t.Errorf("the directory has %v", left)
			}
		}
	}
}

func TestDecryptToTemp_ReturnsAllOrNothing(t *testing.T) {
	const chunk = 64<<10 + 16
	good, ids, dir := encrypted(t, make([]byte, 256<<10), classic.Recipient()), []age.Identity{other, classic}, t.TempDir()
	flipped := bytes.Clone(good)
	flipped[len(good)/2] ^= 1
	for name, data := range map[string][]byte{
		"empty": nil, "in the header": good[:100], "without the nonce": good[:len(good)-4*chunk-16], "without chunks": good[:len(good)-4*chunk],
		"between chunks": good[:len(good)-2*chunk], "in a chunk": good[:len(good)-1], "flipped": flipped, "longer": append(bytes.Clone(good), 0),
	} {
		if _, err := DecryptToTemp(bytes.NewReader(data), ids, dir, nil); err == nil || errors.Is(err, ErrIdentity) {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, wrong := range [][]age.Identity{nil, {other, hybrid}} {
		if _, err := DecryptToTemp(bytes.NewReader(good), wrong, dir, nil); !errors.Is(err, ErrIdentity) {
			t.Errorf("with %d wrong identities: %v", len(wrong), err)
		}
	}
	if _, err := DecryptToTemp(bytes.NewReader(good), ids, dir, func() error { return os.ErrClosed }); !errors.Is(err, os.ErrClosed) {
		t.Errorf("after a failed pause: %v", err)
	}
	if left := must(os.ReadDir(dir)); len(left) > 0 {
		t.Errorf("the directory has %v", left)
	}
}
