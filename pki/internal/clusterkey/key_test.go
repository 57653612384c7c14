// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"testing"
)

func testClusterKey(t testing.TB, fill byte) Key {
	t.Helper()
	k, err := New(bytes.Repeat([]byte{fill}, clusterKeySize))
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func TestSealedKey_OpensForItsRoleAndClusterKeyOnly(t *testing.T) {
	key := testClusterKey(t, 1)
	private := newKey(t)
	sealed, err := key.Seal(RoleRoot, private)
	if err != nil {
		t.Fatal(err)
	}
	opened, err := key.Unseal(RoleRoot, sealed)
	if err != nil || !private.Equal(opened) {
		t.Fatalf("opened another key (%v)", err)
	}
	if _, err := key.Unseal(RoleIntermediate, sealed); !errors.Is(err, ErrSealed) {
		t.Errorf("in another role: %v, want ErrSealed", err)
	}
	if _, err := testClusterKey(t, 2).Unseal(RoleRoot, sealed); !errors.Is(err, ErrClusterKey) {
		t.Errorf("with another cluster key: %v, want ErrClusterKey", err)
	}
	again, err := key.Seal(RoleRoot, private)
	if err != nil || bytes.Equal(sealed, again) {
		t.Errorf("sealing twice gave the same bytes (%v)", err)
	}
}

func TestSealedKey_DoesNotOpenIfCorrupt(t *testing.T) {
	key := testClusterKey(t, 1)
	sealed, err := key.Seal(RoleRoot, newKey(t))
	if err != nil {
		t.Fatal(err)
	}
	for i := range sealed {
		corrupt := bytes.Clone(sealed)
		corrupt[i] ^= 0x40
		if _, err := key.Unseal(RoleRoot, corrupt); !errors.Is(err, ErrSealed) && !errors.Is(err, ErrClusterKey) {
			t.Fatalf("byte %d corrupt: %v", i, err)
		}
		if _, err := key.Unseal(RoleRoot, sealed[:i]); !errors.Is(err, ErrSealed) {
			t.Fatalf("cut to %d bytes: %v", i, err)
		}
	}
}

func TestClusterKey_OfTheWrongLengthIsRefused(t *testing.T) {
	for _, n := range []int{0, clusterKeySize - 1, clusterKeySize + 1} {
		if _, err := New(make([]byte, n)); !errors.Is(err, ErrClusterKey) {
			t.Errorf("%d bytes: %v, want ErrClusterKey", n, err)
		}
	}
}

// Any value is either opened, if it was sealed here, or refused with one of two
// errors.
func FuzzOpenSealedKey(f *testing.F) {
	key := testClusterKey(f, 1)
	sealed, err := key.Seal(RoleRoot, newKey(f))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(sealed, RoleRoot)
	f.Add(sealed, RoleIntermediate)
	f.Add(sealed[:sealHeaderSize], RoleRoot)
	f.Add([]byte{}, "")
	f.Fuzz(func(t *testing.T, blob []byte, role string) {
		opened, err := key.Unseal(role, blob)
		if err == nil {
			_, again := key.Unseal(role+"x", blob)
			if opened == nil || again == nil {
				t.Fatal("opened for a role that it was not sealed for")
			}
		}
		if err != nil && !errors.Is(err, ErrSealed) && !errors.Is(err, ErrClusterKey) {
			t.Fatalf("unexpected error %v", err)
		}
	})
}
