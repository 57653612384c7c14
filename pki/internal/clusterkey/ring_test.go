// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
)

func TestClusterKeyring_IsReadAsItWasWritten(t *testing.T) {
	ring := Ring{testClusterKey(t, 1), testClusterKey(t, 2), testClusterKey(t, 3)}
	for _, credential := range []Ring{nil, {ring[0]}, {ring[2], ring[0]}} {
		text := ring.Encode(credential)
		got, err := Decode(text, credential)
		if err != nil {
			t.Fatal(err)
		}
		all := credential.with(got...).IDs()
		want := ring.IDs()
		slices.Sort(all)
		slices.Sort(want)
		if !slices.Equal(all, want) {
			t.Errorf("with %v: %v, want %v", credential, all, want)
		}
		if credential != nil {
			if _, err := Decode(text, nil); !errors.Is(err, ErrClusterKey) {
				t.Errorf("read without the credential: %v", err)
			}
		}
	}
	if text := fmt.Sprintf("%v %+v %#v %s", ring, ring[0], ring[0], ring[0]); bytes.Contains([]byte(text), ring[0].secret) || bytes.Contains([]byte(text), []byte("1, 1, 1, 1")) || bytes.Contains([]byte(text), []byte("1 1 1 1")) {
		t.Errorf("a print shows the key: %s", text)
	}
}

// Any file is either read or refused with one of two errors, and what was read can
// be written and read again.
func FuzzKeyring(f *testing.F) {
	ring := Ring{testClusterKey(f, 1), testClusterKey(f, 2)}
	f.Add(ring.Encode(nil))
	f.Add(ring.Encode(ring[:1]))
	f.Add([]byte("-----BEGIN CLEAT CLUSTER KEY-----\n\n-----END CLEAT CLUSTER KEY-----\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := Decode(text, ring[:1])
		if err != nil {
			if !errors.Is(err, ErrClusterKey) && !errors.Is(err, ErrSealed) {
				t.Fatalf("unexpected error %v", err)
			}
			return
		}
		again, err := Decode(got.Encode(nil), nil)
		if err != nil || !slices.Equal(again.IDs(), got.IDs()) {
			t.Fatalf("%v became %v (%v)", got, again, err)
		}
	})
}
