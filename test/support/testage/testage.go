// SPDX-License-Identifier: Apache-2.0

// Package testage makes identities for the tests of encrypted backups.
package testage

import "filippo.io/age"

// NewIdentity returns an X25519 identity, the kind that Debian's age-keygen creates.
func NewIdentity() *age.X25519Identity {
	//lint:ignore SA1019 most users have such a key; package agefile tests the post-quantum ones
	identity, _ := age.GenerateX25519Identity() // crypto/rand does not fail
	return identity
}
