// SPDX-License-Identifier: Apache-2.0

package register

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The defaults of CoreDNS.
const (
	DefaultPrefix = "/skydns"
	DefaultDomain = "skydns.local"
)

// Record is the DNS record of one instance of a service, in SkyDNS' form. Its fields
// without a JSON name are part of the key.
type Record struct {
	Host     string `json:"host"`
	Port     int    `json:"port,omitempty"`
	Priority int    `json:"priority,omitempty"`
	Weight   int    `json:"weight,omitempty"`
	TTL      int    `json:"ttl,omitempty"`

	Name   string `json:"-"` // the whole name in lower case, as resolvers ask for it
	Prefix string `json:"-"`
	domain string
}

// label matches one part of a name. Those of SRV records begin with an underscore.
var label = regexp.MustCompile(`^[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9])?$`)

// mistypedIP matches what is no host name: its last label is a number, or it is the only
// one of four that is not.
var mistypedIP = regexp.MustCompile(`^((.*\.)?\d+|(\d+\.){3}[^.]+)\.?$`)

func checkName(name string) error {
	for part := range strings.SplitSeq(name, ".") {
		if !label.MatchString(part) {
			return fmt.Errorf("%q is not a DNS name: use labels of letters, digits and hyphens, such as web or api.web", name)
		}
	}
	return nil
}

// NewRecord returns the record of a service at HOST:PORT or HOST. The name may end with
// the domain.
func NewRecord(name, domain, address string) (Record, error) {
	name, domain = strings.ToLower(strings.TrimSuffix(name, ".")), strings.ToLower(strings.Trim(domain, "."))
	if err := errors.Join(checkName(name), checkName(domain)); err != nil {
		return Record{}, err
	}
	r := Record{Name: strings.TrimSuffix(name, "."+domain) + "." + domain, Prefix: DefaultPrefix, domain: domain}
	host, port, err := net.SplitHostPort(address)
	if err != nil { // without a port
		host, port = strings.Trim(address, "[]"), "0"
	}
	number, numberErr := strconv.ParseUint(port, 10, 16)
	if numberErr != nil || err == nil && number == 0 {
		return Record{}, fmt.Errorf("%q has no port between 1 and 65535: use HOST:PORT, such as 10.0.0.1:8080", address)
	}
	r.Host, r.Port = strings.ToLower(host), int(number)
	ip, err := netip.ParseAddr(host)
	switch {
	case err == nil && ip.IsUnspecified():
		return Record{}, fmt.Errorf("others cannot connect to %s: use this machine's address in the network", host)
	case err == nil && ip.Zone() != "":
		return Record{}, fmt.Errorf("the zone of %s has a meaning on this machine only: use another address", host)
	case err != nil && mistypedIP.MatchString(r.Host):
		return Record{}, fmt.Errorf("%q is not an IPv4 address: use four numbers from 0 to 255 without leading zeros, as in 10.0.0.1:8080", host)
	case err != nil && checkName(strings.TrimSuffix(r.Host, ".")) != nil:
		return Record{}, fmt.Errorf("%q is not an address: use HOST:PORT, such as 10.0.0.1:8080, or [2001:db8::1]:8080", address)
	}
	return r, nil
}

// IsLocal reports whether only this machine can connect to the address.
func (r Record) IsLocal() bool {
	ip, err := netip.ParseAddr(r.Host)
	return err == nil && ip.IsLoopback() || r.Host == "localhost"
}

// Address is HOST:PORT, or HOST.
func (r Record) Address() string {
	if r.Port == 0 {
		return r.Host
	}
	return net.JoinHostPort(r.Host, strconv.Itoa(r.Port))
}

// Key is the prefix, the labels of the name from the last to the first, and a label that
// tells the service's instances apart.
func (r Record) Key() string {
	labels := strings.Split(r.Name, ".")
	slices.Reverse(labels)
	return path.Join("/", r.Prefix, path.Join(labels...), r.instance())
}

// instance returns the address as a DNS label: SRV responses refer to it.
func (r Record) instance() string {
	text := r.Host
	if ip, err := netip.ParseAddr(r.Host); err == nil && ip.Is6() {
		text = ip.StringExpanded()
	}
	if r.Port > 0 {
		text += "-" + strconv.Itoa(r.Port)
	}
	text = strings.Trim(strings.NewReplacer(".", "-", ":", "-").Replace(text), "-")
	const longest = 63
	if len(text) > longest {
		text = fmt.Sprintf("%s-%08x", strings.TrimRight(text[:longest-9], "-"), crc32.ChecksumIEEE([]byte(text)))
	}
	return text
}

// Value is the record as JSON.
func (r Record) Value() string {
	text, err := json.Marshal(r)
	if err != nil {
		panic(err) // numbers and a string always have a form in JSON
	}
	return string(text)
}
