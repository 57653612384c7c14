// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/kubernetes/cmd/kubeadm/app/apis/kubeadm"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/certs"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/controlplane"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/etcd"
	"k8s.io/kubernetes/cmd/kubeadm/app/preflight"
	etcdutil "k8s.io/kubernetes/cmd/kubeadm/app/util/etcd"
)

// cleat replaces kubeadm's three etcd members under a running apiserver. The settings and the
// command that follows etcd are those of the manual, and the switch is the one by hand.
func TestAPIServer_KeepsRunningWhileCleatReplacesEtcd(t *testing.T) {
	const page = "start/migrate-from-etcd.md"
	settings := strings.Join(fromManual(t, page, "(?s)```toml[^\n]*\n(.*?)```", 2), "")
	moved := fromManual(t, page, `sed -i 's/\^listen-client = \.\*/(.*)/'.*\n.*systemctl reload`, 1)[0]
	follow := fromManual(t, page, "cleatctl (follow .*healthcheck-client.*)", 1)[0]
	c, machines := startControlPlane(t)
	one := machines[0]
	a := startAPIServer(t, c.dir, one.store())
	objects := a.newNamespace(t)
	watcher := startWatcher(t, objects)
	writers := startWriters(t, objects)
	writers.await(t, 100)

	for _, m := range machines {
		m.install(t, settings)
	}
	one.ctl(t, "init", "--second-site")
	follower := start(t, filepath.Join(c.dir, "follow.log"), program(t, "bin/cleatctl", "build"), one.followArgs(follow)...)
	eventually(t, "the first member has the objects", func(ctx context.Context) error {
		got, err := one.client.Get(ctx, "/registry/namespaces/"+namespace)
		if err == nil && got.Count == 0 {
			err = errors.New("the namespace is missing")
		}
		return errors.Join(err, follower.running())
	})
	for _, m := range machines[1:] {
		m.ctl(t, strings.Fields(one.ctl(t, "invite"))[1:]...)
	}
	c.awaitHealthy(t)
	writers.await(t, 100)

	follower.end(syscall.SIGINT)
	run(t, program(t, "bin/cleatctl", "build"), one.followArgs(follow+" --take-over --fence")...)
	for _, m := range machines {
		m.etcd.end(syscall.SIGKILL)
	}
	for _, m := range machines {
		m.configure(t, regexp.MustCompile("listen-client = .*").ReplaceAllString(settings, moved))
		run(t, program(t, "bin/cleatd", "build"), append([]string{"reload"}, m.args...)...)
	}
	writers.await(t, 300)
	writers.finish()
	t.Logf("%d writes, %d failed requests, a pause of %v", writers.written.Load(), writers.failed.Load(), writers.pause)

	checkObjects(t, c, objects, writers.kept, watcher)
	watcher.mu.Lock()
	if watcher.relists > 0 {
		t.Errorf("the watcher had to list again %d times", watcher.relists)
	}
	watcher.mu.Unlock()
	checkOtherClients(t, c, machines)
	if err := a.process.running(); err != nil {
		t.Error(err)
	}
}

// checkOtherClients uses etcd's address with etcdctl and kubeadm, which expect the old
// certificate, and with a context, which expects a member's.
func checkOtherClients(t *testing.T, c *cluster, machines []*machine) {
	t.Helper()
	one := machines[0]
	etcdctl := func(args ...string) string {
		return run(t, program(t, ".build/peers/etcdctl", "peers"), append([]string{"--endpoints", one.store().urls, "--cacert", one.pki("etcd/ca.crt"),
			"--cert", one.pki("etcd/healthcheck-client.crt"), "--key", one.pki("etcd/healthcheck-client.key")}, args...)...)
	}
	for _, m := range machines {
		eventually(t, "the member list has etcd's address", func(context.Context) error {
			if list := etcdctl("member", "list"); !strings.Contains(list, m.localize("https://10.0.0.1:2379")) {
				return errors.New(list)
			}
			return nil
		})
	}
	etcdctl("endpoint", "health", "--cluster")
	t.Log(one.ctl(t, "status")) // it fails if it finds a fault

	c.login(t).ctl(t, "--context", "kubernetes", "--endpoints", one.store().urls, "put", "from", "context")
	if got := etcdctl("get", "from", "--print-value-only"); got != "context\n" {
		t.Errorf("etcdctl reads %q, want what the context has put", got)
	}

	external := &kubeadm.ExternalEtcd{CAFile: one.store().ca, CertFile: one.store().cert, KeyFile: one.store().key}
	for _, m := range machines {
		external.Endpoints = append(external.Endpoints, m.localize("https://10.0.0.1:2379"))
	}
	external.HTTPEndpoints = external.Endpoints
	if _, errs := (preflight.ExternalEtcdVersionCheck{Etcd: kubeadm.Etcd{External: external}}).Check(); len(errs) > 0 {
		t.Errorf("kubeadm refuses the members as an external etcd: %v", errs)
	}
}

// fromManual returns the first group of each match in a page, which must have n.
func fromManual(t *testing.T, page, pattern string, n int) (found []string) {
	t.Helper()
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(readFile(t, "../../docs/"+page)), -1) {
		found = append(found, match[1])
	}
	if len(found) != n {
		t.Fatalf("docs/%s has %d matches of %q, want %d", page, len(found), pattern, n)
	}
	return found
}

func readFile(t testing.TB, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// machine is a node of kubeadm's control plane, with etcd and later a member. Machines
// share 127.0.0.1, so each has its own ports in place of the well-known ones.
type machine struct {
	*member
	kubeadm *kubeadm.InitConfiguration
	etcd    *process
	etc     string // its /etc/cleat

	// localize replaces the manual's address, ports and directory by the machine's.
	localize func(string) string
}

// startControlPlane starts three etcd members with the certificates and flags that kubeadm
// makes. It does not start the cluster.
func startControlPlane(t *testing.T) (*cluster, []*machine) {
	t.Helper()
	c := &cluster{dir: tempDir(t)}
	var machines []*machine
	var peers []etcdutil.Member
	for i := range c.members {
		m := newMachine(t, c, i)
		if i > 0 { // as kubeadm join downloads them
			run(t, "install", "-D", "-t", m.pki("etcd"), machines[0].pki("etcd/ca.crt"), machines[0].pki("etcd/ca.key"))
		}
		m.createCertificates(t)
		c.members[i], machines = m.member, append(machines, m)
		peers = append(peers, etcdutil.Member{Name: m.name, PeerURL: m.localize("https://10.0.0.1:2380")})
	}
	for _, m := range machines {
		pod := etcd.GetEtcdPodSpec(&m.kubeadm.ClusterConfiguration, &m.kubeadm.LocalAPIEndpoint, m.name, peers)
		flags := strings.Fields(m.localize(strings.Join(pod.Spec.Containers[0].Command[1:], " ")))
		// All start at once, and not one join after another.
		flags = append(flags, "--initial-cluster-state=new", "--log-level=error")
		m.etcd = start(t, filepath.Join(c.dir, m.name+"-etcd.log"), program(t, ".build/peers/etcd", "peers"), flags...)
	}
	return c, machines
}

func newMachine(t *testing.T, c *cluster, i int) *machine {
	t.Helper()
	name, host := fmt.Sprint("m", i+1), fmt.Sprint("127.0.0.", i+11)
	m := &machine{member: &member{cluster: c, name: name}, etc: t.TempDir()}
	m.kubeadm = &kubeadm.InitConfiguration{
		NodeRegistration: kubeadm.NodeRegistrationOptions{Name: name},
		LocalAPIEndpoint: kubeadm.APIEndpoint{AdvertiseAddress: host},
		ClusterConfiguration: kubeadm.ClusterConfiguration{
			KubernetesVersion: "v1.37.0", CertificatesDir: t.TempDir(),
			Etcd: kubeadm.Etcd{Local: &kubeadm.LocalEtcd{DataDir: filepath.Join(c.dir, name+"-etcd")}},
		},
	}
	local := map[string]string{"10.0.0.1": host, "/etc/cleat": m.etc}
	for _, port := range []string{":2379", ":2380", ":2381", ":2389", ":2390"} {
		_, free, _ := net.SplitHostPort(freeAddress(t)) // a listener's address has a port
		local[port] = ":" + free
	}
	m.localize = func(text string) string {
		return regexp.MustCompile(`10\.0\.0\.1|/etc/cleat|:23\d\d\b`).ReplaceAllStringFunc(text, func(old string) string { return local[old] })
	}
	m.args = []string{"--config", filepath.Join(m.etc, "cleatd.toml")}
	return m
}

// pki returns the path of a file in the machine's /etc/kubernetes/pki.
func (m *machine) pki(name string) string { return filepath.Join(m.kubeadm.CertificatesDir, name) }

func (m *machine) createCertificates(t *testing.T) {
	t.Helper()
	tree := certs.CertificateTree{certs.KubeadmCertEtcdCA(): {
		certs.KubeadmCertEtcdServer(), certs.KubeadmCertEtcdPeer(), certs.KubeadmCertEtcdHealthcheck(), certs.KubeadmCertEtcdAPIClient(),
	}}
	if err := tree.CreateTree(m.kubeadm); err != nil {
		t.Fatal(err)
	}
}

// store returns the storage flags that kubeadm gives to the machine's apiserver.
func (m *machine) store() store {
	pod := controlplane.GetStaticPodSpecs(&m.kubeadm.ClusterConfiguration, &m.kubeadm.LocalAPIEndpoint, []kubeadm.EnvVar{})["kube-apiserver"]
	flags := map[string]string{}
	for _, flag := range pod.Spec.Containers[0].Command {
		name, value, _ := strings.Cut(flag, "=")
		flags[name] = value
	}
	return store{m.localize(flags["--etcd-servers"]), credentials{flags["--etcd-cafile"], flags["--etcd-certfile"], flags["--etcd-keyfile"]}}
}

// install starts the machine's cleatd with copies of etcd's certificates.
func (m *machine) install(t *testing.T, settings string) {
	t.Helper()
	run(t, "install", "-m", "640", m.pki("etcd/ca.crt"), m.pki("etcd/server.crt"), m.pki("etcd/server.key"), m.etc)
	m.configure(t, settings)
	m.start(t)
	m.client = connect(t, clientv3.Config{Endpoints: []string{"unix://" + m.socket()}})
	m.awaitSocket(t)
}

// configure writes cleatd.toml, with the machine's own values in place of the defaults.
func (m *machine) configure(t *testing.T, settings string) {
	t.Helper()
	defaults := fmt.Sprintf("name = %q\ndata-dir = %q\nsocket = %q\nlisten-ca = '10.0.0.1:2381'\n", m.name, filepath.Join(m.cluster.dir, m.name), m.socket())
	writeFiles(t, m.etc, map[string][]byte{"cleatd.toml": []byte(m.localize(defaults + settings))})
}

// followArgs returns the arguments of a command that the manual runs in /etc/kubernetes/pki/etcd.
func (m *machine) followArgs(command string) []string {
	args := []string{"--socket", m.socket()}
	for arg := range strings.FieldsSeq(m.localize(command)) {
		if strings.HasSuffix(arg, ".crt") || strings.HasSuffix(arg, ".key") {
			arg = m.pki("etcd/" + arg)
		}
		args = append(args, arg)
	}
	return args
}
