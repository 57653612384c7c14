// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// loginContext is a login of cleatctl below a directory of its own, whose certificate
// `cleatctl renew` replaces.
type loginContext struct{ dir string }

// login does what docs/operate/kubernetes.md says for a machine of the control plane.
func (c *cluster) login(t testing.TB) loginContext {
	t.Helper()
	l := loginContext{filepath.Join(c.dir, "pki")}
	if err := os.Mkdir(l.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	printed := strings.Fields(c.members[0].ctl(t, "token", "create", "--client", "apiserver"))
	l.ctl(t, append(printed[1:], "--context", "kubernetes")...)
	return l
}

func (l loginContext) ctl(t testing.TB, args ...string) {
	t.Helper()
	command := exec.Command(program(t, "bin/cleatctl", "build"), args...)
	command.Env = append(os.Environ(), "XDG_CONFIG_HOME="+l.dir)
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("cleatctl %s: %v: %s", args[0], err, out)
	}
}

func (l loginContext) credentials() credentials {
	dir := filepath.Join(l.dir, "cleat", "contexts", "kubernetes")
	both := filepath.Join(dir, "client.pem")
	return credentials{filepath.Join(dir, "ca.crt"), both, both}
}

// The apiserver reads its certificate at each new connection. Revoking the old one ends
// all connections that it opened, so that whatever is written afterwards came over new
// ones.
func TestAPIServer_TakesARenewedCertificateWithoutARestart(t *testing.T) {
	c := startCluster(t)
	login := c.login(t)
	a := startAPIServer(t, c.dir, c.store(login.credentials()))
	objects := a.newNamespace(t)
	watcher := startWatcher(t, objects)
	writers := startWriters(t, objects)
	writers.await(t, 100)

	old := login.credentials().load(t)
	login.ctl(t, "renew", "--force")
	c.members[0].ctl(t, "cert", "revoke", old.Certificates[0].Leaf.SerialNumber.String(), "--reason", "superseded")
	for _, m := range c.members {
		revoked := connect(t, clientv3.Config{Endpoints: []string{m.address}, TLS: old})
		eventually(t, m.name+" refuses the old certificate", func(ctx context.Context) error {
			short, cancel := context.WithTimeout(ctx, refusalTime)
			defer cancel()
			if _, err := revoked.Get(short, "key"); err == nil {
				return errors.New("a get succeeded")
			}
			return nil
		})
	}

	writers.await(t, 500)
	writers.finish()
	if err := a.process.running(); err != nil {
		t.Error(err)
	}
	checkObjects(t, c, objects, writers.kept, watcher)
}
