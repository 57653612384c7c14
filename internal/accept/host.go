// SPDX-License-Identifier: Apache-2.0

package accept

import (
	"net"
	"strings"
)

// HostIP returns the address that the Host header of an HTTP request spells out, with
// localhost as 127.0.0.1. It returns nil for any other name: whoever owns a name can make
// it resolve to this machine (DNS rebinding), so a name is never looked up.
func HostIP(host string) net.IP {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	if host == "localhost" {
		return net.IPv4(127, 0, 0, 1)
	}
	return net.ParseIP(strings.Trim(host, "[]"))
}
