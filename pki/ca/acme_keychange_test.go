// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"crypto/ecdsa"
	"errors"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/crypto/acme"
)

func TestKeyChange_MovesTheAccountToTheNewKey(t *testing.T) {
	servers := cluster(t, 2, local(t))
	c, next := registered(t, servers), newKey(t)
	first := c.Key.(*ecdsa.PrivateKey)
	old, account := user(t, servers, first), c.KID
	old.KID = account
	if err := c.AccountKeyRollover(t.Context(), next); err != nil {
		t.Fatal(err)
	}
	if _, err := obtain(t, c, acme.IPIDs("127.0.0.2")); err != nil {
		t.Errorf("with the new key: %v", err)
	}
	if found, err := user(t, servers, next).GetReg(t.Context(), ""); err != nil || found.URI != string(account) {
		t.Errorf("the new key finds %v, %v; want %s", found, err, account)
	}

	if _, err := old.AuthorizeOrder(t.Context(), acme.IPIDs("127.0.0.2")); err == nil {
		t.Error("the old key orders")
	}
	if err := old.AccountKeyRollover(t.Context(), newKey(t)); err == nil {
		t.Error("the old key changes the key")
	}
	if _, err := user(t, servers, first).GetReg(t.Context(), ""); !errors.Is(err, acme.ErrNoAccount) {
		t.Errorf("the old key finds the account: %v", err)
	}
	if _, err := user(t, servers, first).Register(t.Context(), new(acme.Account), acme.AcceptTOS); err == nil || !strings.Contains(err.Error(), "another key") {
		t.Errorf("the old key registers: %v", err)
	}
}

func TestKeyChange_RefusesATakenKeyAndADeactivatedAccount(t *testing.T) {
	servers := cluster(t, 1, local(t))
	c, other := registered(t, servers), registered(t, servers)
	problem, _ := errors.AsType[*acme.Error](c.AccountKeyRollover(t.Context(), other.Key))
	if problem == nil || problem.StatusCode != http.StatusConflict || problem.Header.Get("Location") != string(other.KID) {
		t.Errorf("to another account's key: %v", problem)
	}
	if err := c.DeactivateReg(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.AccountKeyRollover(t.Context(), newKey(t)); err == nil || !strings.Contains(err.Error(), "deactivated") {
		t.Errorf("of a deactivated account: %v", err)
	}
}

func FuzzKeyChange(f *testing.F) {
	f.Add([]byte(`{"protected":"eyJhbGciOiJFUzI1NiIsImtpZCI6ImEiLCJ1cmwiOiJ1In0","payload":"e30","signature":"AA"}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		if change, err := parseKeyChange(body, "u"); err == nil && (change.oldKeyID == "" || !change.newKey.IsPublic()) {
			t.Errorf("accepted %+v", change)
		}
	})
}
