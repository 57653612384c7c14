// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/pkiutil"
)

// The pods use the Secrets and ConfigMaps that the values in the manual name, and their updates.
func TestPods_MountOutsideCertificates(t *testing.T) {
	if !isolate(t) {
		return
	}
	r := newRelease(t)
	apps, mesh := newOutsideCA(t), newOutsideCA(t)
	r.kubectl("create", "secret", "generic", "apps-ca", "--from-file", apps.pki("etcd/ca.crt"))
	r.kubectl("create", "secret", "tls", "cleat-server", "--cert", apps.pki("etcd/server.crt"), "--key", apps.pki("etcd/server.key"))
	r.kubectl("create", "configmap", "mesh-bundle", "--from-file", "bundle.pem="+mesh.pki("etcd/ca.crt"))
	r.kubectl("create", "configmap", "apps-crl", "--from-file", apps.revoke(t))
	values := fromManual(t, "reference/helm-chart.md", "(?s)```yaml\n((?:trustedCAs|settings):.*?)```", 2)
	writeFiles(t, r.dir, map[string][]byte{"values.yaml": []byte(values[0] + values[1])})
	r.helm("install", "--values", filepath.Join(r.dir, "values.yaml"))
	r.awaitReady(3)

	get := func(ctx context.Context, config *tls.Config) error {
		ctx, cancel := context.WithTimeout(ctx, refusalTime)
		defer cancel()
		_, err := connect(t, clientv3.Config{Endpoints: []string{"https://cleat-0.cleat.default.svc:2379"}, TLS: config,
			DialOptions: []grpc.DialOption{grpc.WithContextDialer(dialPod), grpc.WithAuthority("localhost")}}).Get(ctx, "key")
		return err
	}
	app, stranger := apps.issue(t, 1, "app-1"), apps.issue(t, 2, "stranger")
	eventually(t, "app-1 reads", func(ctx context.Context) error { return get(ctx, app) })
	if get(t.Context(), stranger) == nil {
		t.Error("a user reads whom trustedCAs does not name")
	}

	update := r.kubectl("create", "configmap", "apps-crl", "--from-file", apps.revoke(t, 1), "--dry-run=client", "-o", "yaml")
	if _, err := r.tryKubectl(t.Context(), update, "replace", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	other := apps.issue(t, 3, "app-2")
	eventually(t, "only app-1 is refused", func(ctx context.Context) error {
		if get(ctx, app) == nil {
			return errors.New("it reads")
		}
		return get(ctx, other)
	})
}

// outsideCA is the CA that kubeadm makes for etcd. Its server certificate is valid for localhost.
type outsideCA struct {
	*machine
	root *x509.Certificate
	key  crypto.Signer
}

func newOutsideCA(t *testing.T) outsideCA {
	t.Helper()
	m := newMachine(t, &cluster{dir: t.TempDir()}, 0)
	m.createCertificates(t)
	root, key, err := pkiutil.TryLoadCertAndKeyFromDisk(m.pki("etcd"), "ca")
	if err != nil {
		t.Fatal(err)
	}
	root.KeyUsage |= x509.KeyUsageCRLSign
	return outsideCA{m, root, key}
}

// issue returns the configuration of a client that trusts only this CA.
func (ca outsideCA) issue(t *testing.T, serial int64, user string) *tls.Config {
	t.Helper()
	leaf, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: user}, NotBefore: ca.root.NotBefore, NotAfter: ca.root.NotAfter,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, ca.root, ca.key.Public(), ca.key)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.root)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{{Certificate: [][]byte{leaf}, PrivateKey: ca.key}}}
}

// revoke writes ca.crl with those serial numbers, and returns its path.
func (ca outsideCA) revoke(t *testing.T, serials ...int64) string {
	t.Helper()
	list := &x509.RevocationList{Number: big.NewInt(int64(1 + len(serials))), ThisUpdate: ca.root.NotBefore, NextUpdate: ca.root.NotAfter}
	for _, serial := range serials {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: big.NewInt(serial), RevocationTime: ca.root.NotBefore})
	}
	crl, err := x509.CreateRevocationList(rand.Reader, list, ca.root, ca.key)
	if err != nil {
		t.Fatal(err)
	}
	writeFiles(t, ca.pki("etcd"), map[string][]byte{"ca.crl": crl})
	return ca.pki("etcd/ca.crl")
}
