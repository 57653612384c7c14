// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"context"
	"encoding/binary"
	"testing"
	"testing/synctest"
	"time"
)

func TestToken_ExpiresWhenUnused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens := NewTokens(time.Minute)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go func() { _ = tokens.Run(ctx) }() // ends with ctx, for which synctest waits
		letters, digest := NewToken()
		tokens.Add(digest, 7, "alice")
		d, index, ok := ParseToken(TokenText(letters, 7))
		if !ok || d != digest || index != 7 {
			t.Fatalf("%x %d %t", d, index, ok)
		}
		for range 5 {
			time.Sleep(50 * time.Second) // from synctest, as in all tests here: time only passes while all goroutines wait
			if name, ok := tokens.User(d, index); name != "alice" || !ok {
				t.Fatalf("used before its expiry: %q %t", name, ok)
			}
		}
		time.Sleep(61 * time.Second)
		if name, ok := tokens.User(d, index); ok {
			t.Errorf("after its expiry: %q", name)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(tokens.byDigest) != 0 || len(tokens.byUser) != 0 {
			t.Errorf("%d tokens of %d users are kept", len(tokens.byDigest), len(tokens.byUser))
		}
	})
}

func TestToken_EndsWithItsUser(t *testing.T) {
	tokens := NewTokens(time.Minute)
	for _, user := range []string{"alice", "alice", "bob"} {
		_, d := NewToken()
		tokens.Add(d, 1, user)
	}
	tokens.RemoveUser("alice")
	if len(tokens.byDigest) != 1 {
		t.Errorf("%d are left", len(tokens.byDigest))
	}
	tokens.Clear()
	if len(tokens.byDigest) != 0 {
		t.Errorf("%d are left", len(tokens.byDigest))
	}
}

// A new token replaces the least recently used one.
func TestToken_NumberForAUserIsLimited(t *testing.T) {
	tokens := NewTokens(time.Minute)
	digest := func(i int) (d Digest) {
		binary.BigEndian.PutUint64(d[:], uint64(i))
		return d
	}
	has := func(i int) bool {
		_, known := tokens.User(digest(i), 1)
		return known
	}
	tokens.Add(digest(-1), 1, "bob")
	for i := range maxTokens {
		tokens.Add(digest(i), 1, "alice")
	}
	if !has(0) {
		t.Error("a token was removed below the limit")
	}
	tokens.Add(digest(maxTokens), 1, "alice")
	if !has(0) || has(1) || !has(2) || !has(maxTokens) || !has(-1) {
		t.Errorf("%t %t %t %t %t", has(0), has(1), has(2), has(maxTokens), has(-1))
	}
	tokens.RemoveUser("alice")
	if len(tokens.byDigest) != 1 || len(tokens.byUser) != 1 {
		t.Errorf("%d tokens of %d users are left", len(tokens.byDigest), len(tokens.byUser))
	}
}

func TestToken_IsValidOnlyWithItsIndex(t *testing.T) {
	tokens := NewTokens(time.Minute)
	_, d := NewToken()
	tokens.Add(d, 7, "alice")
	if _, ok := tokens.User(d, 8); ok {
		t.Error("a token with another index was accepted")
	}
}

func FuzzToken(f *testing.F) {
	f.Add("abc.7")
	f.Add("abc.7.8")
	f.Add(".")
	f.Fuzz(func(t *testing.T, text string) {
		if _, index, ok := ParseToken(text); !ok && index != 0 {
			t.Errorf("%q: index %d of an invalid token", text, index)
		}
	})
}

func TestToken_TTLChangesForExistingTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens := NewTokens(time.Hour)
		_, d := NewToken()
		tokens.Add(d, 1, "alice")
		known := func() bool {
			_, is := tokens.User(d, 1)
			return is
		}
		if !known() {
			t.Fatal("a new token is unknown")
		}
		tokens.SetTTL(time.Minute)
		time.Sleep(time.Minute)
		if !known() {
			t.Error("unknown before its expiry")
		}
		time.Sleep(time.Minute + 1)
		if known() {
			t.Error("known after its expiry")
		}
	})
}
