// SPDX-License-Identifier: Apache-2.0

// Package proxyenv names the proxy of HTTPS_PROXY in connection errors. gRPC and net/http
// use it, and neither says so. Packages ctl and client call it.
package proxyenv

import (
	"fmt"
	"net/url"

	"golang.org/x/net/http/httpproxy"
)

// Explain adds the proxy to the error of a connection to address, a HOST:PORT. It
// returns err if the environment sets no proxy for that address.
func Explain(address string, err error) error {
	target := &url.URL{Scheme: "https", Host: address}
	proxy, _ := httpproxy.FromEnvironment().ProxyFunc()(target) // it fails only for http
	if proxy == nil {
		return err
	}
	return fmt.Errorf("%w; HTTPS_PROXY sends this connection through the proxy %s: to connect directly, add %s to NO_PROXY", err, proxy.Host, target.Hostname())
}
