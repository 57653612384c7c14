// SPDX-License-Identifier: Apache-2.0

package certificate

import (
	"context"
	"crypto/x509"
	"net"

	"google.golang.org/grpc/credentials"
)

// [CheckServer] adds a check of the server's certificate to gRPC credentials, for
// packages client and connect. A refused server receives no request.

// CheckServer returns TLS credentials that call check after each handshake.
func CheckServer(tls credentials.TransportCredentials, check func(leaf *x509.Certificate) error) credentials.TransportCredentials {
	return checked{tls, check}
}

type checked struct {
	credentials.TransportCredentials
	check func(*x509.Certificate) error
}

func (c checked) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	if err := c.check(info.(credentials.TLSInfo).State.PeerCertificates[0]); err != nil {
		_ = conn.Close() // nothing was sent
		return nil, nil, err
	}
	return conn, info, nil
}

func (c checked) Clone() credentials.TransportCredentials {
	return checked{c.TransportCredentials.Clone(), c.check}
}
