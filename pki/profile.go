// SPDX-License-Identifier: Apache-2.0

package pki

import "github.com/cleatd/cleat/pki/internal/profile"

// Profile is the purpose of a certificate.
type Profile = profile.Profile

// The profiles.
const (
	Peer   = profile.Peer   // a member, named by its URI: serves and connects
	Client = profile.Client // a user, named by the common name: connects only
	Server = profile.Server // another service: serves only; no listener of cleat accepts it
)

// The default lifetimes of certificates.
const (
	DefaultMemberTTL = profile.DefaultMemberTTL // 30 days
	DefaultClientTTL = profile.DefaultClientTTL // 90 days, for clients and services
)

// MaxTTL is the longest lifetime of a certificate that the CA issues.
const MaxTTL = profile.MaxTTL

// ParseProfile returns the profile with that name. The error is ErrProfile.
func ParseProfile(name string) (Profile, error) { return profile.Parse(name) }
