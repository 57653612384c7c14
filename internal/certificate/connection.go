// SPDX-License-Identifier: Apache-2.0

package certificate

import (
	"cmp"
	"crypto/x509"
	"strings"
	"time"
)

// Connection is an open connection of a client.
type Connection struct {
	Summary
	Remote string // host and port

	// Reloads is set if the client has offered MemberProtocol. cleatctl, agents and package
	// client do, and they read their certificate again for each handshake.
	Reloads bool
}

// Summary is what a report of its expiry needs of a client's certificate. It is comparable.
type Summary struct {
	Name                string // as its issuer wrote it, but shortened; never empty
	Serial              string // decimal
	NotBefore, NotAfter time.Time
	Outside             bool // the cluster CA has not signed it
	Member              bool // it is a member's
}

// ShortLifetime is the lifetime below which a certificate is presumed to renew automatically.
// It includes a week, with any backdating.
const ShortLifetime = 8 * 24 * time.Hour

const maxNameBytes = 128

// Summarize returns the summary of a verified certificate. outside is nil for the cluster CA's.
// The validity may be that of an intermediate; see Client.
func Summarize(leaf *x509.Certificate, outside *Client) Summary {
	name := Holder(leaf)
	s := Summary{
		Name:   cmp.Or(strings.ToValidUTF8(name[:min(len(name), maxNameBytes)], ""), "unnamed"),
		Serial: leaf.SerialNumber.String(), NotBefore: leaf.NotBefore.UTC(), NotAfter: leaf.NotAfter.UTC(),
		Outside: outside != nil, Member: outside == nil && len(leaf.URIs) > 0,
	}
	if outside != nil {
		s.NotBefore, s.NotAfter = cmp.Or(outside.NotBefore, s.NotBefore), cmp.Or(outside.NotAfter, s.NotAfter)
	}
	return s
}
