// SPDX-License-Identifier: Apache-2.0

// Package profile defines what the cluster's certificates may contain: names, keys,
// usages and lifetimes. It also reads the profile and the member back from a
// certificate. It has no state.
//
// The invariant: no request yields a certificate that passes for a member's. Only
// [MemberSubject] creates a member's URI and common name.
//
// Package pki checks requests here before it signs them, and package token before it
// creates a token.
package profile

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/audit"
)

// The errors that package pki exports and documents.
var (
	ErrCertificateRequest = errors.New("pki: bad certificate request")
	ErrPublicKey          = errors.New("pki: public key not accepted")
	ErrName               = errors.New("pki: name not accepted")
	ErrTTL                = errors.New("pki: certificate TTL not accepted")
	ErrProfile            = errors.New("pki: profile not accepted")
)

// Profile is the purpose of a certificate.
type Profile string

// The profiles.
const (
	Peer   Profile = "peer"   // a member, named by its URI: serves and connects
	Client Profile = "client" // a user, named by the common name: connects only
	Server Profile = "server" // another service: serves only; no listener of cleat accepts it
)

const (
	// DefaultMemberTTL is short enough that a stolen key is soon worthless, and long
	// enough for a member that is off during the holidays.
	DefaultMemberTTL = 30 * 24 * time.Hour
	// DefaultClientTTL is the default for certificates of clients and services.
	DefaultClientTTL = 90 * 24 * time.Hour

	// MinTTL is the precision of certificates.
	MinTTL = time.Second
	// MaxTTL is a leap year.
	MaxTTL = 366 * 24 * time.Hour
)

// Templates contain every field of a certificate. A request cannot add others.
var Templates = map[Profile]string{
	Peer: `{
	"subject": {{ toJson .Subject }},
	"sans": {{ toJson .SANs }},
	"keyUsage": ["digitalSignature"],
	"extKeyUsage": ["serverAuth", "clientAuth"]
}`,
	Client: `{
	"subject": {{ toJson .Subject }},
	"keyUsage": ["digitalSignature"],
	"extKeyUsage": ["clientAuth"]
}`,
	Server: `{
	"subject": {{ toJson .Subject }},
	"sans": {{ toJson .SANs }},
	"keyUsage": ["digitalSignature"],
	"extKeyUsage": ["serverAuth"]
}`,
}

// Parse returns the profile with that name. The error is ErrProfile.
func Parse(name string) (Profile, error) {
	p := Profile(name)
	if _, known := Templates[p]; !known {
		return "", fmt.Errorf("%w: %q is none of peer, client, server", ErrProfile, name)
	}
	return p, nil
}

const (
	// MaxRequestBytes bounds a certificate request.
	MaxRequestBytes = 16 << 10

	MaxNameBytes = 64  // of a common name; the limit of X.509
	maxHostNames = 100 // of one certificate
	minRSABits   = 2048
	maxRSABits   = 8192 // crypto/tls refuses larger ones

	// MemberPrefix begins the common name of every member's certificate. User names
	// must not begin with it, so that no user is mistaken for a member.
	MemberPrefix = "member/"
)

// Subject is the holder's names in a certificate.
type Subject struct {
	Name string   // common name
	SANs []string // DNS names, IP addresses, URIs
}

// CheckRequest returns the subject of the requested certificate, if the profile
// allows it. It ignores names that the profile does not use.
func CheckRequest(csr *x509.CertificateRequest, p Profile) (Subject, error) {
	if err := checkProofOfPossession(csr); err != nil {
		return Subject{}, err
	}
	switch p {
	case Client:
		return Subject{Name: csr.Subject.CommonName}, CheckUserName(csr.Subject.CommonName)
	case Server:
		return serverSubject(csr)
	case Peer:
		return Subject{}, fmt.Errorf("%w: only members can have peer certificates, and issue their own", ErrProfile)
	}
	return Subject{}, fmt.Errorf("%w: %q is none of peer, client, server", ErrProfile, p)
}

// ParseRequest parses a certificate request in DER, and checks its key and signature.
// The error is ErrCertificateRequest or ErrPublicKey.
func ParseRequest(der []byte) (*x509.CertificateRequest, error) {
	if len(der) > MaxRequestBytes {
		return nil, fmt.Errorf("%w: it has %d bytes, at most %d are read", ErrCertificateRequest, len(der), MaxRequestBytes)
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCertificateRequest, err)
	}
	return csr, checkProofOfPossession(csr)
}

func checkProofOfPossession(csr *x509.CertificateRequest) error {
	if csr == nil || csr.PublicKey == nil {
		return fmt.Errorf("%w: it has no public key", ErrCertificateRequest)
	}
	if err := CheckKey(csr.PublicKey); err != nil {
		return err
	}
	if err := csr.CheckSignature(); err != nil {
		return fmt.Errorf("%w: %w", ErrCertificateRequest, err)
	}
	return nil
}

// CheckKey accepts keys that TLS 1.3 supports and that are strong enough.
func CheckKey(public any) error {
	switch k := public.(type) {
	case *ecdsa.PublicKey:
		if k.Curve == elliptic.P256() || k.Curve == elliptic.P384() || k.Curve == elliptic.P521() {
			return nil
		}
		return fmt.Errorf("%w: ECDSA on %s; use P-256", ErrPublicKey, k.Curve.Params().Name)
	case ed25519.PublicKey:
		return nil
	case *rsa.PublicKey:
		if bits := k.N.BitLen(); bits < minRSABits || bits > maxRSABits {
			return fmt.Errorf("%w: RSA of %d bits; use %d to %d, or ECDSA P-256", ErrPublicKey, bits, minRSABits, maxRSABits)
		}
		return nil
	}
	return fmt.Errorf("%w: %T; use ECDSA P-256", ErrPublicKey, public)
}

// CheckUserName checks a user name, which is the common name of a client
// certificate.
func CheckUserName(name string) error {
	switch {
	case name == "":
		return fmt.Errorf("%w: the common name is empty", ErrName)
	case len(name) > MaxNameBytes:
		return fmt.Errorf("%w: the common name has %d bytes, at most %d fit", ErrName, len(name), MaxNameBytes)
	case !utf8.ValidString(name):
		return fmt.Errorf("%w: the common name %q is not UTF-8", ErrName, name)
	case strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }):
		return fmt.Errorf("%w: the common name %q has unprintable characters", ErrName, name)
	case strings.TrimSpace(name) != name:
		return fmt.Errorf("%w: the common name %q begins or ends with a space", ErrName, name)
	case strings.HasPrefix(name, MemberPrefix):
		return fmt.Errorf("%w: %q begins with %q, which is for members", ErrName, name, MemberPrefix)
	}
	return nil
}

func serverSubject(csr *x509.CertificateRequest) (Subject, error) {
	hosts := Hosts(csr.DNSNames, csr.IPAddresses)
	if len(hosts) == 0 {
		return Subject{}, fmt.Errorf("%w: a server certificate needs a DNS name or an IP address", ErrName)
	}
	sans, err := CheckHosts(hosts)
	if err != nil {
		return Subject{}, err
	}
	name := sans[0]
	if len(name) > MaxNameBytes {
		name = "" // optional here: the host names are beside it
	}
	return Subject{Name: name, SANs: sans}, nil
}

// CheckHosts returns names and addresses in their canonical form, without
// duplicates.
func CheckHosts(hosts []string) ([]string, error) {
	if len(hosts) > maxHostNames {
		return nil, fmt.Errorf("%w: %d host names, at most %d fit", ErrName, len(hosts), maxHostNames)
	}
	var out []string
	for _, h := range hosts {
		h = strings.TrimSuffix(h, ".")
		if ip, err := netip.ParseAddr(strings.Trim(h, "[]")); err == nil {
			h = ip.Unmap().WithZone("").String()
		} else if !isHostName(h) {
			return nil, fmt.Errorf("%w: %q is neither a host name nor an IP address", ErrName, h)
		}
		if !slices.Contains(out, h) {
			out = append(out, h)
		}
	}
	return out, nil
}

// isHostName accepts dotted labels of letters, digits, hyphens and underscores, as
// resolvers do, but no wildcards.
func isHostName(s string) bool {
	if s == "" || len(s) > 253 {
		return false
	}
	for label := range strings.SplitSeq(s, ".") {
		if label == "" || len(label) > 63 || strings.ContainsFunc(label, notInHostName) ||
			strings.HasPrefix(label, "-") || strings.HasSuffix(label, "-") {
			return false
		}
	}
	return true
}

func notInHostName(r rune) bool {
	return r != '-' && r != '_' && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
}

// CheckTTL returns the requested TTL, or the default if it is zero.
func CheckTTL(ttl, fallback time.Duration) (time.Duration, error) {
	if ttl == 0 {
		ttl = fallback
	}
	if ttl < MinTTL || ttl > MaxTTL {
		return 0, fmt.Errorf("%w: %v is not between %v and %v", ErrTTL, ttl, MinTTL, MaxTTL)
	}
	return ttl, nil
}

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

// Name returns the user, host or member that the certificate names.
func Name(leaf *x509.Certificate) string {
	if leaf.Subject.CommonName == "" && len(leaf.DNSNames) != 0 {
		return leaf.DNSNames[0]
	}
	return leaf.Subject.CommonName
}

// Event returns an audit event about the certificate.
func Event(kind audit.Kind, message string, leaf *x509.Certificate) audit.Event {
	e := audit.Event{
		Kind: kind, Message: message, Name: Name(leaf), Profile: string(Of(leaf)),
		Serial: leaf.SerialNumber.String(), NotAfter: leaf.NotAfter.UTC(),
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
