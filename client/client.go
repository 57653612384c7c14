// SPDX-License-Identifier: Apache-2.0

// Package client gives a Go program what it needs to talk to cleat over the
// network with any etcd v3 client: TLS settings that follow the files on disk.
//
// A cleat member always requires a client certificate, and both the certificate
// and the CA bundle are renewed while programs run. So the files are read again
// for each handshake, and a program need not restart for a new certificate. While
// a file is missing or incomplete, its last valid content stays in use.
//
// "cleatctl login" creates a bundle, which also contains the endpoints. [Load]
// opens it by the name of its context:
//
//	bundle, err := client.Load("prod")
//	...
//	etcd, err := clientv3.New(clientv3.Config{Endpoints: bundle.Endpoints(), TLS: bundle.TLS()})
//
// A program that renews its certificate itself runs [Bundle.Keep] beside that.
// With the three files of "cleatctl cert issue", name them:
//
//	files := client.Config{CACert: "ca.crt", Cert: "alice.crt", Key: "alice.key"}
//	creds, err := files.Credentials()
//	...
//	etcd, err := clientv3.New(clientv3.Config{
//		Endpoints:   []string{"10.0.0.1:2379"},
//		DialOptions: []grpc.DialOption{grpc.WithTransportCredentials(creds)},
//	})
package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"

	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/usertext"
)

// ErrNoCertificates means that a file contains no CA certificate in PEM.
var ErrNoCertificates = errors.New("client: no certificate in the CA bundle")

// Config names the files that "cleatctl cert issue" writes. Without CACert the
// system's roots are trusted; without Cert and Key no certificate is shown.
type Config struct {
	CACert string // bundle of the CA's certificates, PEM
	Cert   string // this client's certificate and its chain, PEM
	Key    string // its private key, PEM
}

// TLS returns settings for connections other than gRPC, such as HTTP. The certificate is
// read again for each handshake; the CA certificates are those of this call, because
// crypto/tls has no hook to replace them. Credentials reads both again. A member with the
// setting cert-file serves that certificate to these connections, so CACert needs its CA.
func (c Config) TLS() (*tls.Config, error) {
	f, err := open(c)
	if err != nil {
		return nil, err
	}
	config := f.config()
	config.GetClientCertificate = f.clientCertificate
	return config, nil
}

type credentialFiles struct {
	Config

	mu    sync.Mutex
	pair  *tls.Certificate // never nil; empty when there is no certificate
	roots *x509.CertPool   // nil: the system's
}

func open(c Config) (*credentialFiles, error) {
	f := &credentialFiles{Config: c}
	pair, err := c.readPair()
	if err != nil {
		return nil, err
	}
	roots, err := c.readRoots()
	if err != nil {
		return nil, err
	}
	f.pair, f.roots = pair, roots
	return f, nil
}

// refresh reads the files again and keeps the previous content of unreadable ones.
func (f *credentialFiles) refresh() (*tls.Certificate, *x509.CertPool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if pair, err := f.readPair(); err == nil {
		f.pair = pair
	}
	if roots, err := f.readRoots(); err == nil {
		f.roots = roots
	}
	return f.pair, f.roots
}

func (f *credentialFiles) clientCertificate(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	pair, _ := f.refresh()
	return pair, nil
}

func (f *credentialFiles) config() *tls.Config {
	pair, roots := f.refresh()
	return &tls.Config{
		MinVersion:           tls.VersionTLS12,
		RootCAs:              roots,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return pair, nil },
	}
}

func (c Config) readPair() (*tls.Certificate, error) {
	if c.Cert == "" && c.Key == "" {
		return &tls.Certificate{}, nil
	}
	cert, certErr := readPEM(c.Cert)
	key, keyErr := readPEM(c.Key)
	err := cmp.Or(certErr, keyErr)
	var pair tls.Certificate
	if err == nil {
		pair, err = tls.X509KeyPair(cert, key)
	}
	if err != nil {
		return nil, fmt.Errorf("read certificate %s and key %s: %w", c.Cert, c.Key, err)
	}
	return &pair, nil
}

func readPEM(path string) ([]byte, error) {
	text, err := usertext.ReadFileUpTo(path, usertext.MaxSmallFile)
	if err != nil {
		return nil, err
	}
	text, err = certificate.Check(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

func (c Config) readRoots() (*x509.CertPool, error) {
	if c.CACert == "" {
		return nil, nil
	}
	text, err := usertext.ReadFileUpTo(c.CACert, usertext.MaxSmallFile)
	if err != nil {
		return nil, fmt.Errorf("read CA bundle: %w", err)
	}
	roots := x509.NewCertPool()
	if checked, err := certificate.Check(text); err != nil || !roots.AppendCertsFromPEM(checked) {
		_, why := certificate.ParsePEM(text)
		return nil, fmt.Errorf("read CA bundle %s: %w: %w", c.CACert, ErrNoCertificates, why)
	}
	return roots, nil
}

var errClientOnly = errors.New("client: credentials cannot serve")

// Credentials returns gRPC credentials that read the files again for each handshake.
// The files must be readable now. Safe for concurrent use.
func (c Config) Credentials() (credentials.TransportCredentials, error) {
	f, err := open(c)
	if err != nil {
		return nil, err
	}
	return &reloadingCredentials{files: f}, nil
}

type reloadingCredentials struct {
	files  *credentialFiles
	name   string // set by OverrideServerName
	member bool   // ask for the member's certificate, whichever CA is trusted
}

func (r *reloadingCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	config := r.files.config()
	config.ServerName = r.name
	if r.member || certificate.TrustsCluster(config) {
		config.NextProtos = []string{certificate.MemberProtocol}
	}
	return credentials.NewTLS(config).ClientHandshake(ctx, authority, conn)
}

func (r *reloadingCredentials) ServerHandshake(net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errClientOnly
}

func (r *reloadingCredentials) Info() credentials.ProtocolInfo {
	return credentials.NewTLS(r.files.config()).Info()
}

func (r *reloadingCredentials) Clone() credentials.TransportCredentials {
	return &reloadingCredentials{files: r.files, name: r.name, member: r.member}
}

// OverrideServerName implements a deprecated method of gRPC's interface.
func (r *reloadingCredentials) OverrideServerName(name string) error {
	r.name = name
	return nil
}
