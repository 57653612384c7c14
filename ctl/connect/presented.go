// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"crypto/tls"
	"strings"
)

// Plaintext returns the first endpoint that is reached over TCP without TLS, or nothing.
func (d Dialer) Plaintext() string {
	for _, endpoint := range d.Endpoints {
		if !strings.HasPrefix(endpoint, "unix:") && !d.usesTLS(endpoint) {
			return endpoint
		}
	}
	return ""
}

// UsesTLS reports whether the connection has TLS.
func (d Dialer) UsesTLS() bool { return d.Socket == "" && d.usesTLS(d.Endpoints[0]) }

// PresentedChain makes a TLS handshake with an endpoint, and returns the client's certificates
// in DER. It returns none if the server does not ask for them, or there are none.
func (d Dialer) PresentedChain(ctx context.Context, endpoint string) (chain [][]byte, err error) {
	config, err := d.tlsConfig("h2")
	if err != nil {
		return nil, err
	}
	choose := config.GetClientCertificate
	config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		pair, err := choose(request)
		if err == nil {
			chain = pair.Certificate
		}
		return pair, err
	}
	network, address := dialAddress(endpoint)
	conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	_ = conn.Close() // nothing was sent
	return chain, nil
}
