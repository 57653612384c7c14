// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ca

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// cluster is three members as child processes.
type cluster struct {
	first     *testcluster.Member
	authority *pki.Authority // a copy of the first member's CA
	root      string         // the file with the root certificate
	addresses [3]string      // of the CA listeners
	anyMember string         // an address that forwards to each of them in turn
}

// acmeFlags let the clients on this machine get certificates for acmeNames.
var acmeFlags = []string{"--acme-names=*.example.internal", "--acme-allow=127.0.0.0/8"}

func startCluster(t *testing.T) *cluster {
	t.Helper()
	members := testcluster.StartCluster(t, 3, acmeFlags...)
	c := &cluster{first: members[0], root: filepath.Join(testprocess.TempDir(t), "root.pem")}
	for i, m := range members {
		c.addresses[i] = m.Address(t, "ca")
	}
	c.authority = copyAuthority(t, filepath.Join(c.first.DataDir(), "pki"))
	if err := os.WriteFile(c.root, c.authority.Bundle(), 0o644); err != nil {
		t.Fatal(err)
	}
	c.anyMember = roundRobin(t, c.addresses[:])
	return c
}

// copyAuthority opens a copy of a member's CA, to create tokens with it.
func copyAuthority(t *testing.T, dir string) *pki.Authority {
	t.Helper()
	own := filepath.Join(t.TempDir(), "pki")
	if err := os.CopyFS(own, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"cluster.key", "ca.json", "member.pem"} {
		if err := os.Chmod(filepath.Join(own, file), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	a, err := pki.Open(t.Context(), pki.Config{Dir: own, ClusterID: 1, MemberID: 1, Name: "m1", Offline: true, Ledger: offlineLedger{}})
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// offlineLedger is the ledger of a copied CA, which cannot reach the cluster.
type offlineLedger struct{}

var errOffline = errors.New("no ledger in this test")

func (offlineLedger) Get(context.Context, string, []byte) ([]byte, error) { return nil, errOffline }
func (offlineLedger) List(context.Context, string, []byte) ([]pki.Item, error) {
	return nil, errOffline
}

// Commit discards the record of a token, which the cluster then takes for one that was created elsewhere.
func (offlineLedger) Commit(context.Context, []pki.Op) (bool, error) { return true, nil }

// roundRobin forwards each connection to the next address.
func roundRobin(t *testing.T, addresses []string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	var all sync.WaitGroup
	all.Go(func() {
		for n := 0; ; n++ {
			c, err := l.Accept()
			if err != nil {
				return // the listener is closed
			}
			to := addresses[n%len(addresses)]
			all.Go(func() { proxy(ctx, c, to) })
		}
	})
	t.Cleanup(func() {
		stop()
		_ = l.Close() // it has no data to lose
		all.Wait()
	})
	_, port, err := net.SplitHostPort(l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return net.JoinHostPort("localhost", port)
}

// proxy copies data both ways until one side ends.
func proxy(ctx context.Context, c net.Conn, to string) {
	upstream, err := new(net.Dialer).DialContext(ctx, "tcp", to)
	if err != nil {
		_ = c.Close()
		return
	}
	ended := make(chan struct{}, 2)
	for _, way := range [][2]net.Conn{{c, upstream}, {upstream, c}} {
		go func() {
			_, _ = io.Copy(way[0], way[1]) // the copy ends with either connection
			ended <- struct{}{}
		}()
	}
	select {
	case <-ended:
	case <-ctx.Done():
	}
	_, _ = c.Close(), upstream.Close() // one has ended already
	<-ended
}
