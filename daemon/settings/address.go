// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"unicode"
)

// checkListen refuses what is not HOST:PORT, and says what to write instead, with port
// as the example. HOST may be empty, for all addresses.
func checkListen(text, port string) error {
	if scheme, rest, is := strings.Cut(text, "://"); is {
		return fmt.Errorf("%q is a URL; write %s, without %s://", text, strings.TrimRight(rest, "/"), scheme)
	}
	if strings.Contains(text, ",") {
		return fmt.Errorf("%q has more than one address; use one", text)
	}
	if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() {
		return fmt.Errorf("%q has no brackets; write [ADDRESS]:PORT, such as [::1]:%s", text, port)
	}
	if !strings.Contains(text, ":") || strings.HasSuffix(text, "]") {
		return fmt.Errorf("%q has no port; write HOST:PORT, such as %s", text, exampleAddress(TrimBrackets(text), port))
	}
	host, number, err := net.SplitHostPort(text)
	if cause := (*net.AddrError)(nil); errors.As(err, &cause) {
		return fmt.Errorf("%q: %s; write HOST:PORT, and an IPv6 address in brackets", text, cause.Err)
	}
	if host == "*" {
		return fmt.Errorf("%q: write :%s to listen on all addresses", text, number)
	}
	if at := strings.IndexFunc(host, notInHost); at >= 0 {
		return fmt.Errorf("%q: a host name or address does not contain %q", text, []rune(host[at:])[0])
	}
	if _, err := net.LookupPort("tcp", number); err != nil {
		return fmt.Errorf("%q: %q is not a port between 0 and 65535", text, number)
	}
	return nil
}

// CheckJoin refuses what is not the address of a member to join.
func CheckJoin(text string) error {
	if host, _, err := net.SplitHostPort(text); text == "" || err == nil && strings.Trim(host, "*") == "" {
		return fmt.Errorf("%q has no host; write HOST:PORT of a member to join", text)
	}
	return checkListen(text, "2380")
}

// exampleAddress completes a lone port or host to HOST:PORT.
func exampleAddress(host, port string) string {
	if strings.Trim(host, "0123456789") == "" {
		return ":" + host
	}
	return net.JoinHostPort(host, port)
}

// notInHost allows more than DNS does, because the system's resolver decides.
func notInHost(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(".-_:%", r)
}

// AdvertisedClient splits advertise-client. The port is empty if it is that of the client
// listener, and both are empty without the setting.
func (c *Config) AdvertisedClient() (host, port string) {
	if host, port, err := net.SplitHostPort(c.AdvertiseClient); err == nil {
		return host, port
	}
	return TrimBrackets(c.AdvertiseClient), ""
}

func (c *Config) checkAdvertiseClient() error {
	text := c.AdvertiseClient
	if strings.Contains(text, "://") || strings.Contains(text, ",") {
		return checkListen(text, "2379") // it says what to write instead
	}
	host, port := c.AdvertisedClient()
	if n, err := strconv.ParseUint(port, 10, 16); isHostPort(text) && (err != nil || n == 0) {
		return fmt.Errorf("%q: %q is not a port between 1 and 65535", text, port)
	}
	if text != "" && (host == "" || CheckAdvertise(host) != nil) {
		return fmt.Errorf("%q is not HOST or HOST:PORT with a name or address to which clients can connect", text)
	}
	return nil
}

// These limits keep a member's certificate below the size that listeners accept.
const maxCertNames, maxCertNamesBytes = 64, 2048

func checkCertNames(names []string) error {
	if size := len(strings.Join(names, "")); len(names) > maxCertNames || size > maxCertNamesBytes {
		return fmt.Errorf("%d names with %d bytes do not fit into a certificate; use at most %d with %d bytes", len(names), size, maxCertNames, maxCertNamesBytes)
	}
	for _, name := range names {
		if CheckAdvertise(name) != nil {
			return fmt.Errorf("%q is not a host name or address to which clients can connect; write it without a scheme, port or wildcard", name)
		}
	}
	return nil
}

// AgentAddress splits listen-agent into the user of the cluster as which all callers act,
// and the address. Both are empty without one.
func (c *Config) AgentAddress() (user, address string) {
	at := strings.LastIndexByte(c.ListenAgent, '@')
	return c.ListenAgent[:max(at, 0)], c.ListenAgent[at+1:]
}

// checkListenAgent refuses an address that other machines can reach, because callers show
// no certificate there.
func (c *Config) checkListenAgent() error {
	user, address := c.AgentAddress()
	if address == "" && user == "" {
		return nil
	}
	if err := checkListen(address, "2379"); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(address) // checkListen has split it, too
	if ip, err := netip.ParseAddr(host); host != "localhost" && (err != nil || !ip.IsLoopback()) {
		return fmt.Errorf("%q is not a loopback address; write USER@127.0.0.1:PORT, because callers need no certificate there", address)
	}
	if user == "" {
		return fmt.Errorf("%q names no user of the cluster; write USER@%s, because all callers act as one user there", address, address)
	}
	return nil
}
