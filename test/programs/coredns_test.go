// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// corefile is that of docs/operate/service-discovery.md, on a port that needs no right.
const corefile = `skydns.local:5353 {
  bind 127.0.0.1
  errors
  etcd {
    endpoint https://%s
    tls %s %s %s
  }
}
`

// nameServer asks CoreDNS.
var nameServer = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, "127.0.0.1:5353")
}}

// awaitInstances waits until CoreDNS responds with these addresses, both as such and as
// SRV records with their ports.
func awaitInstances(t *testing.T, name string, want ...string) {
	t.Helper()
	testprocess.Eventually(t, fmt.Sprint(name, " is at ", want), func() error {
		hosts, hostErr := nameServer.LookupHost(t.Context(), name)
		_, records, err := nameServer.LookupSRV(t.Context(), "", "", name)
		var got []string
		for _, r := range records {
			at, err := nameServer.LookupHost(t.Context(), r.Target)
			if err != nil {
				return err
			}
			got = append(got, fmt.Sprint(at[0], ":", r.Port))
		}
		slices.Sort(got)
		if !slices.Equal(got, want) || len(hosts) != len(want) {
			return fmt.Errorf("it is at %v, %v (%v, %v)", hosts, got, hostErr, err)
		}
		return nil
	})
}

// CoreDNS responds with the instances of a service that are healthy.
func TestCoreDNS_RespondsWithHealthyServices(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root has a network of its own, in which the ports are free")
	}
	dir := testprocess.TempDir(t)
	m, app := startMember(t, dir)
	config := filepath.Join(dir, "Corefile")
	if err := os.WriteFile(config, fmt.Appendf(nil, corefile, clientAddress, app.CertFile, app.KeyFile, app.CAFile), 0o600); err != nil {
		t.Fatal(err)
	}
	testprocess.Start(t, exec.Command(testprocess.Program(t, ".build/tools/coredns"), "-conf", config))
	const name = "web.skydns.local."
	awaitInstances(t, name)

	service := func(address string) (net.Listener, *testprocess.Process) {
		t.Helper()
		listener, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = listener.Close() }) // it may be closed
		return listener, testprocess.Start(t, m.Command(t, "register", "web", address, "--interval=100ms", "--ttl=2"))
	}
	one, registration := service("127.0.0.1:8001")
	_, dying := service("127.0.0.2:8002")
	_, ending := service("127.0.0.3:8003")
	awaitInstances(t, name, "127.0.0.1:8001", "127.0.0.2:8002", "127.0.0.3:8003")
	_ = one.Close()
	awaitInstances(t, name, "127.0.0.2:8002", "127.0.0.3:8003")
	registration.Await(t, "the check failed: .*refused", 1)
	dying.Signal(t, syscall.SIGKILL)
	awaitInstances(t, name, "127.0.0.3:8003")
	if code := ending.Stop(); code != 0 || !strings.HasSuffix(ending.String(), "Removed web.skydns.local at 127.0.0.3:8003\n") {
		t.Errorf("the command ends with %d and prints %s", code, ending)
	}
	awaitInstances(t, name)
}
