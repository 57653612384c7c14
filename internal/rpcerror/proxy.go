// SPDX-License-Identifier: Apache-2.0

package rpcerror

import (
	"fmt"
	"net/url"

	"golang.org/x/net/http/httpproxy"
)

// [ExplainProxy] names HTTPS_PROXY in connection errors. gRPC and net/http
// use it, and neither says so. Packages connect and client call it.

// ExplainProxy adds the variable to the error of a connection to address, a HOST:PORT. It
// returns err if the environment sets no proxy for that address. It omits the value: a
// password with an unescaped # or / is parsed as a part of the host.
func ExplainProxy(address string, err error) error {
	target := &url.URL{Scheme: "https", Host: address}
	proxy, _ := httpproxy.FromEnvironment().ProxyFunc()(target) // it fails only for http
	if proxy == nil {
		return err
	}
	return fmt.Errorf("%w; HTTPS_PROXY sends this connection through a proxy: to connect directly, add %s to NO_PROXY", err, target.Hostname())
}
