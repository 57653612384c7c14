// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testca"
)

const (
	intrudersKey = "app/forbidden" // mallory could write it with a valid certificate
	protectedKey = "secret"        // only the role root may read and write it
)

// intruders are clients whose certificates must be refused. They connect from an address of their
// own, so that their failed handshakes can be told from those of other clients.
type intruders struct {
	host string

	mu           sync.Mutex
	certificates []invalidCertificate // under mu
}

type invalidCertificate struct {
	what string
	*tls.Certificate
}

func (i *intruders) add(what string, certificate *tls.Certificate) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.certificates = append(i.certificates, invalidCertificate{what, certificate})
}

// pick returns one of the two newest certificates half of the time, and otherwise any.
func (i *intruders) pick() invalidCertificate {
	i.mu.Lock()
	defer i.mu.Unlock()
	among := []int{2, len(i.certificates)}[rand.IntN(2)]
	return i.certificates[len(i.certificates)-1-rand.IntN(among)]
}

func (l *life) startIntruders() {
	l.intruders.host = l.newHost()
	l.intruders.add("the outside CA names root", l.corp.Client(l.t, "root", oneYear).Pair())
	l.intruders.add("an unknown CA", testca.Root(l.t, "Corp CA").Client(l.t, "mallory", oneYear).Pair())
	l.revokeCertificates()
	l.repeat(500*time.Millisecond, func(ctx context.Context) {
		addresses := append(slices.Clone(*l.endpoints.Load()), *l.siteHost.Load()+clientPort)
		address, certificate := addresses[rand.IntN(len(addresses))], l.intruders.pick()
		conn, err := l.dialAsIntruder(address, certificate.Certificate)
		if err != nil {
			l.violated("intruder", err)
			return
		}
		defer conn.Close()
		l.violated(certificate.what+" at "+address, checkRefused(ctx, conn))
		l.count("forbidden connections: "+certificate.what, 1)
	})

	guest := l.connect(l.outsideTLS(l.corp.Client(l.t, "guest", oneYear).Pair()), l.addresses(clientPort)...)
	l.clients.direct = append(l.clients.direct, guest)
	l.startUnprivileged("guest", guest)
	l.startUnprivileged("agent", l.connect(nil, "unix://"+l.agent.socket()))
	l.startWriterAtSecondSite()
}

// startWriterAtSecondSite has a valid certificate and the permission, and must be refused all the same.
func (l *life) startWriterAtSecondSite() {
	application := l.corp.Client(l.t, "app-corp", oneYear).Pair()
	refused := l.expectProgress("forbidden writes refused at the second site")
	l.repeat(time.Second, func(ctx context.Context) {
		l.clients.restoring.RLock() // or the site could take over meanwhile
		defer l.clients.restoring.RUnlock()
		conn, err := l.dialAsIntruder(*l.siteHost.Load()+clientPort, application)
		if err != nil {
			l.violated("intruder", err)
			return
		}
		defer conn.Close()
		_, err = etcdserverpb.NewKVClient(conn).Put(ctx, &etcdserverpb.PutRequest{Key: []byte(intrudersKey)})
		l.violated("second site", require(err != nil, "it has accepted a write"))
		if status.Code(err) == codes.FailedPrecondition {
			refused()
		}
	})
}

func (l *life) awaitIntrudersReported() {
	l.members[0].awaitFinding(l.namesIntruders)
	l.prometheus.awaitAlert("CleatHandshakesFail", firstSite)
}

// dialAsIntruder returns a connection whose requests fail at once if its handshake does. It
// presents its certificate whichever CAs the member asks for.
func (l *life) dialAsIntruder(address string, certificate *tls.Certificate) (*grpc.ClientConn, error) {
	config := l.outsideTLS(certificate)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return certificate, nil
	}
	// An intruder goes on whichever certificate the server has.
	config.InsecureSkipVerify = true
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(l.intruders.host)}}
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", address)
		}))
}

func readAsIntruder(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := etcdserverpb.NewKVClient(conn).Range(ctx, prefixRange(counterPrefix))
	return err
}

// checkRefused fails if a connection serves a linearizable read or a write.
func checkRefused(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := etcdserverpb.NewKVClient(conn).Put(ctx, &etcdserverpb.PutRequest{Key: []byte(intrudersKey)})
	return errors.Join(require(err != nil, "a forbidden write has succeeded"),
		require(readAsIntruder(ctx, conn) != nil, "a forbidden read has succeeded"))
}

// revokeCertificates gives mallory a certificate of each CA, and revokes them while she uses them.
func (l *life) revokeCertificates() {
	m, other, _ := l.shuffled()
	m.ctl("cert", "issue", "mallory", "--out", l.path("mallory"), "--force")
	issued, err := tls.LoadX509KeyPair(l.path("mallory", "mallory.crt"), l.path("mallory", "mallory.key"))
	l.must(err)
	conn := l.admit(other, &issued)
	defer conn.Close()
	m.ctl("cert", "revoke", "mallory", "--reason", "key-compromise")
	l.violated("a connection from before the revocation", checkRefused(l.t.Context(), conn))
	l.intruders.add("revoked, cluster CA", &issued)

	outside := l.corp.Client(l.t, "mallory", oneYear)
	conn, site := l.admit(other, outside.Pair()), l.admit(l.site, outside.Pair())
	defer conn.Close()
	defer site.Close()
	m.ctl("cert", "revoke", l.writeFile("mallory.crt", string(testca.PEM(outside))))
	l.violated("a connection from before the revocation", checkRefused(l.t.Context(), conn))
	l.awaitRequest("the second site has the revocation", func(ctx context.Context) error {
		return checkRefused(ctx, site)
	})
	l.intruders.add("revoked, outside CA", outside.Pair())
	l.count("revocations", 2)
}

// admit returns a connection that a machine serves, which shows that the certificate was good.
func (l *life) admit(m *machine, certificate *tls.Certificate) *grpc.ClientConn {
	conn, err := l.dialAsIntruder(m.host+clientPort, certificate)
	l.must(err)
	l.awaitRequest(m.name+" accepts a new certificate", func(ctx context.Context) error {
		return readAsIntruder(ctx, conn)
	})
	return conn
}

// startUnprivileged lets a client with a valid certificate try, in turn, what its role does not permit.
func (l *life) startUnprivileged(name string, c *clientv3.Client) {
	requests := []func(context.Context) error{
		func(ctx context.Context) error { return errorOf(c.Put(ctx, protectedKey, name)) },
		func(ctx context.Context) error { return errorOf(c.Get(ctx, protectedKey)) },
		func(ctx context.Context) error {
			return errorOf(c.Get(ctx, "/registry/", clientv3.WithPrefix(), clientv3.WithSerializable()))
		},
		func(ctx context.Context) error { return errorOf(c.Delete(ctx, protectedKey)) },
		func(ctx context.Context) error {
			return errorOf(c.Txn(ctx).If(clientv3.Compare(clientv3.Version(protectedKey), "=", 0)).Commit())
		},
		func(ctx context.Context) error { return errorOf(c.RoleAdd(ctx, "forbidden")) },
		func(ctx context.Context) error { return errorOf(c.UserList(ctx)) },
		func(ctx context.Context) error { return watchKubernetes(ctx, c) },
	}
	denied, turn := l.expectProgress("forbidden requests denied: "+name), 0
	l.repeat(500*time.Millisecond, func(ctx context.Context) {
		turn = (turn + 1) % len(requests)
		err := requests[turn](ctx)
		l.violated(name, require(err != nil, "forbidden request %d has succeeded", turn))
		if errors.Is(err, rpctypes.ErrPermissionDenied) {
			denied()
		}
	})
}

// watchKubernetes succeeds if it receives an event.
func watchKubernetes(ctx context.Context, c *clientv3.Client) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	response := <-c.Watch(ctx, "/registry/", clientv3.WithPrefix())
	if len(response.Events) > 0 {
		return nil
	}
	return fmt.Errorf("no event: %v", response.Err())
}

func errorOf[T any](_ T, err error) error { return err }
