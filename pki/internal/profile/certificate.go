// SPDX-License-Identifier: Apache-2.0

package profile

import (
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/audit"
)

// Of derives the profile from the URIs and extended key usages.
func Of(leaf *x509.Certificate) Profile {
	serves := slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	switch {
	case len(leaf.URIs) != 0:
		return Peer
	case serves:
		return Server
	}
	return Client
}

// memberURI is the URI that identifies a member in its certificate.
func memberURI(cluster, member uint64) *url.URL {
	return &url.URL{Scheme: "spiffe", Host: hexid.Padded(cluster), Path: "/member/" + hexid.Padded(member)}
}

// parseMemberURI accepts exactly the URIs that memberURI returns.
func parseMemberURI(uri *url.URL) (cluster, member uint64, ok bool) {
	id, _ := strings.CutPrefix(uri.Path, "/member/")
	cluster, clusterErr := strconv.ParseUint(uri.Host, 16, 64)
	member, memberErr := strconv.ParseUint(id, 16, 64)
	ok = clusterErr == nil && memberErr == nil && member != 0 && memberURI(cluster, member).String() == uri.String()
	return cluster, member, ok
}

// Member returns the cluster and the member that the certificate names, or zeros. It
// does not verify the signature.
func Member(leaf *x509.Certificate) (cluster, member uint64) {
	if len(leaf.URIs) != 1 {
		return 0, 0
	}
	if cluster, member, ok := parseMemberURI(leaf.URIs[0]); ok {
		return cluster, member
	}
	return 0, 0
}

// MemberSubject returns the subject of a member's certificate.
func MemberSubject(cluster, member uint64, hosts []string) Subject {
	return Subject{
		Name: MemberPrefix + hexid.Padded(member),
		SANs: append(slices.Clone(hosts), memberURI(cluster, member).String()),
	}
}

// Hosts returns the DNS names and then the addresses of a certificate or a request.
func Hosts(names []string, addresses []net.IP) []string {
	hosts := slices.Clone(names)
	for _, ip := range addresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// Event returns an audit event about the certificate.
func Event(kind audit.Kind, message string, leaf *x509.Certificate) audit.Event {
	e := audit.Event{
		Kind: kind, Message: message, Name: leaf.Subject.CommonName, Profile: string(Of(leaf)),
		Serial: leaf.SerialNumber.String(), NotAfter: leaf.NotAfter.UTC(),
	}
	if e.Name == "" && len(leaf.DNSNames) != 0 {
		e.Name = leaf.DNSNames[0]
	}
	_, e.Subject = Member(leaf)
	return e
}

// QuoteName shortens an untrusted name, and keeps it on one line.
func QuoteName(name string) string {
	if len(name) > MaxNameBytes {
		name = name[:MaxNameBytes]
	}
	return fmt.Sprintf("%q", name)
}

// FormatTime formats a time for messages and records: RFC 3339 in UTC.
func FormatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
