// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// In these tests a machine is a directory. The stand-in for ssh runs the command there, and
// the one for systemctl only reloads the member and records its calls. A file named
// "unreachable" makes the first fail, and one named "stuck" the second, once etcd is stopped.
const (
	fakeSSH = `#!/bin/sh
cd "$MACHINES/$1" && [ ! -e unreachable ] || exit 255
CLEATD_CONFIG=$PWD/cleatd.toml CLEATCTL_SOCKET=$PWD/cleat.sock exec sh -c "$2"
`
	fakeSystemctl = `#!/bin/sh
case $* in
"reload cleatd") [ ! -e stuck ] || [ ! -e calls ] && exec cleatd reload --config "$CLEATD_CONFIG" ;;
"-q is-active "*) [ "$3" = etcd ] ;;
"show -p MainPID "*) cat "$MACHINES/$(basename "${CLEATD_CONFIG%/*}")/pid" ;;
*) echo "$*" >>calls ;;
esac
`
)

// etcdMachine runs a member of etcd and one of cleat.
type etcdMachine struct {
	member
	name, dir string
	address   string // of etcd's clients
	etcd      *testprocess.Process
}

// migration is at the step before the take-over: cleat follows etcd on the same machines.
type migration struct {
	outsidePKI
	root     string
	machines []etcdMachine
	flags    []string // of cleatctl follow
}

func startMigration(t *testing.T, names ...string) *migration {
	return startBesideEtcd(t, "init --second-site", names...)
}

// startBesideEtcd starts etcd and cleatd on each machine, and creates cleat's cluster with a command.
func startBesideEtcd(t *testing.T, create string, names ...string) *migration {
	g := &migration{outsidePKI: newOutsidePKI(t), root: testprocess.TempDir(t)}
	for name, target := range map[string]string{"etcd": etcd, "cleatd": cleatd, "cleatctl": cleatctl} {
		must(t, os.Symlink(program(t, target), filepath.Join(g.root, name)))
	}
	for name, text := range map[string]string{"ssh": fakeSSH, "systemctl": fakeSystemctl} {
		must(t, os.WriteFile(filepath.Join(g.root, name), []byte(text), 0o700))
	}
	var etcdPeers, peers []string
	for _, name := range names {
		etcdPeers = append(etcdPeers, name+"=http://"+testprocess.FreeAddress(t))
		peers = append(peers, testprocess.FreeAddress(t))
	}
	for i, name := range names {
		g.machines = append(g.machines, g.startMachine(t, name, peers[i], etcdPeers[i], etcdPeers))
	}
	one := g.machines[0]
	one.must(t, create)
	for _, m := range g.machines[1:] {
		join, address := one.invite(t, "")
		m.must(t, join+" "+address)
	}
	for _, m := range g.machines {
		testca.Write(t, m.dir+"/cleatd.toml", fmt.Appendf(m.settings(t), "join = [\"%s\"]\n", strings.Join(peers, `", "`)))
	}
	g.flags = append(g.outsidePKI.flags(t, g.Client(t, "operator")), "--from=https://"+one.address)
	return g
}

func (g *migration) startMachine(t *testing.T, name, peer, etcdPeer string, etcdPeers []string) etcdMachine {
	m := etcdMachine{name: name, dir: filepath.Join(g.root, name), address: testprocess.FreeAddress(t)}
	must(t, os.MkdirAll(m.dir+"/manifests", 0o700))
	testca.Write(t, m.dir+"/manifests/etcd.yaml", []byte("--listen-client-urls=https://"+m.address))
	_, url, _ := strings.Cut(etcdPeer, "=")
	server := exec.Command(g.root+"/etcd", "--name="+name, "--data-dir="+m.dir+"/etcd", "--log-level=panic",
		"--listen-peer-urls="+url, "--initial-advertise-peer-urls="+url, "--initial-cluster="+strings.Join(etcdPeers, ","),
		"--listen-client-urls=https://"+m.address, "--advertise-client-urls=https://"+m.address,
		"--cert-file="+g.server, "--key-file="+g.server, "--trusted-ca-file="+g.bundle, "--client-cert-auth")
	m.etcd = testprocess.Start(t, server)
	testca.Write(t, m.dir+"/pid", fmt.Append(nil, server.Process.Pid))
	m.Member = &testcluster.Member{Dir: m.dir}
	config := testca.Write(t, m.dir+"/cleatd.toml", fmt.Appendf(nil, `name = %q
data-dir = %q
socket = %q
advertise = "127.0.0.1"
listen-client = %q
listen-peer = %q
listen-ca = "127.0.0.1:0"
trusted-ca-file = [%q]
cert-file = %q
`, name, m.dir+"/cleat", m.Socket(), testprocess.FreeAddress(t), peer, g.bundle, g.server))
	// The script edits the settings file, so no flag may override it.
	m.Process = testprocess.Start(t, exec.Command(program(t, cleatd), "--config", config))
	m.Await(t, `msg=waiting `, 1)
	return m
}

func (m etcdMachine) settings(t *testing.T) []byte {
	t.Helper()
	text, err := os.ReadFile(m.dir + "/cleatd.toml")
	must(t, err)
	return text
}

// follow writes to etcd, and follows it until the cluster is healthy.
func (g *migration) follow(t *testing.T) {
	one := g.machines[0]
	mustDo(t, g.connect(t, one), clientv3.OpPut("before", "v"))
	testprocess.Start(t, one.Command(t, append([]string{"follow"}, g.flags...)...)).Await(t, "Following", 1)
	for _, m := range g.machines {
		mustRun(t, cleatd, "reload", "--config", m.dir+"/cleatd.toml")
	}
	for _, m := range g.machines {
		m.awaitOutput(t, "status", "with a lag of at most")
		m.awaitOutput(t, "status", "No problems found")
	}
}

// connect returns a client at etcd's address.
func (g *migration) connect(t *testing.T, m etcdMachine) *clientv3.Client {
	return connectTLS(t, g.tls(g.Client(t, "app")), member{client: m.address})
}

// replace runs the script on the first machine, and requires its result and parts of its output.
func (g *migration) replace(t *testing.T, options string, machines []etcdMachine, succeeds bool, want ...string) {
	t.Helper()
	args := strings.Fields(options)
	for _, m := range machines {
		args = append(args, m.name+"="+m.address)
	}
	script := exec.CommandContext(t.Context(), "sh", slices.Concat([]string{"../../packaging/replace-etcd.sh"}, args, []string{"--"}, g.flags)...)
	script.Env = append(os.Environ(), "PATH="+g.root+":"+os.Getenv("PATH"), "SSH="+g.root+"/ssh", "MACHINES="+g.root,
		"CLEATCTL_SOCKET="+g.machines[0].Socket(), "CLEATD_CONFIG="+g.machines[0].dir+"/cleatd.toml")
	out, err := script.CombinedOutput()
	if (err == nil) != succeeds || slices.ContainsFunc(want, func(text string) bool { return !strings.Contains(string(out), text) }) {
		t.Fatalf("replace-etcd %s: %v, want %q in\n%s", args, err, want, out)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestReplaceEtcd_ChecksSwitchesAndResumes(t *testing.T) {
	t.Parallel()
	g := startMigration(t, "one", "two", "three")
	all, one, three := g.machines, g.machines[0], g.machines[2]
	const unchanged = "has not fenced or stopped etcd"
	g.replace(t, "--unit etcd --resume", all, false, "nothing to resume")
	g.follow(t)
	app := g.connect(t, one)
	held := mustGrant(t, app)

	g.replace(t, "--unit etcd --resume", all, false, "nothing to resume")
	g.replace(t, "--unit other", all, false, "the unit other is not active", unchanged)
	g.replace(t, "--unit etcd", all[:2], false, "name the machine of each member", unchanged)
	g.replace(t, "--unit etcd", []etcdMachine{one, three, three}, false, "not 3 different members", unchanged)
	testca.Write(t, three.dir+"/unreachable", nil)
	g.replace(t, "--unit etcd", all, false, "has failed on three", unchanged)
	must(t, os.Remove(three.dir+"/unreachable"))
	g.replace(t, "--unit etcd --check", all, true, "ready to take over", unchanged)
	revision := mustDo(t, app, clientv3.OpPut("lock", "v", clientv3.WithLease(held))) // etcd is not fenced

	testca.Write(t, all[1].dir+"/stuck", nil)
	before := all[1].settings(t)
	g.replace(t, "--unit etcd", all, false, "grace period of", "etcd is stopped on: one two three\n", "cleatd has the port on: one\n", "--resume")
	if after := all[1].settings(t); !slices.Equal(before, after) {
		t.Errorf("after a failed reload the settings are\n%s", after)
	}
	must(t, os.Remove(all[1].dir+"/stuck"))
	g.replace(t, "--unit etcd", all, false, "If an earlier run has taken over")
	g.replace(t, "--unit etcd --resume", all[:2], true, "except on: three=")
	g.replace(t, "--unit etcd --resume", all, true, "has replaced etcd on all")

	for _, m := range all {
		m.etcd.Wait()
		if calls, _ := os.ReadFile(m.dir + "/calls"); !strings.HasPrefix(string(calls), "-q disable etcd\nstop --no-block etcd\n") {
			t.Errorf("systemctl was called on %s with %q", m.name, calls)
		}
		revision++
		if mustDo(t, g.connect(t, m), clientv3.OpPut("after", m.name)) != revision {
			t.Errorf("a put on %s has not made revision %d", m.name, revision)
		}
	}
	testprocess.Eventually(t, "the old client renews its lease", func() error {
		_, err := app.KeepAliveOnce(t.Context(), held)
		return err
	})
}

func TestReplaceEtcd_MovesAManifestOnlyOnceWarningsAreAccepted(t *testing.T) {
	t.Parallel()
	g := startMigration(t, "localhost") // which needs no ssh
	g.follow(t)
	one := g.machines[0]
	manifest := one.dir + "/manifests/etcd.yaml"
	testca.Write(t, one.dir+"/cleatd.toml", append(one.settings(t), `trusted-ca-users = ["app"]`...))
	g.replace(t, "--manifest "+manifest, g.machines, false, "Warning: the source admits a certificate", "--accept-warnings", "has not fenced")
	g.replace(t, "--accept-warnings --manifest "+manifest, g.machines, true, "has replaced etcd")
	one.etcd.Wait()
	_, moved := os.Stat(manifest)
	if _, kept := os.Stat(one.dir + "/etcd.yaml.before-cleat"); !errors.Is(moved, os.ErrNotExist) || kept != nil {
		t.Errorf("the manifest: %v; its copy: %v", moved, kept)
	}
	mustDo(t, g.connect(t, one), clientv3.OpPut("after", "v"))
}

func TestReplaceEtcd_ChangesTheDropInThatSetsThePort(t *testing.T) {
	t.Parallel()
	g := startMigration(t, "one")
	one := g.machines[0]
	settings := one.settings(t)
	must(t, os.Mkdir(one.dir+"/conf.d", 0o700))
	for _, name := range []string{"B.toml", "a.toml", "b.toml~"} {
		testca.Write(t, one.dir+"/conf.d/"+name, settings)
	}
	testca.Write(t, one.dir+"/conf.d/c.toml", nil)
	g.follow(t)
	g.replace(t, "--unit etcd", g.machines, true, "has replaced etcd")
	if after := one.settings(t); !slices.Equal(settings, after) {
		t.Errorf("cleatd.toml has become\n%s", after)
	}
	mustDo(t, g.connect(t, one), clientv3.OpPut("after", "v"))
}

func TestReplaceEtcd_KillsOnlyTheFencedSource(t *testing.T) {
	t.Parallel()
	g, other := startMigration(t, "one"), startBesideEtcd(t, "init", "other")
	one := g.machines[0]
	other.machines[0].must(t, "put trial v")
	other.replace(t, "--unit etcd --resume", other.machines, false, "nothing to resume")

	g.follow(t)
	at := func(address string) []etcdMachine {
		m := one
		m.address = address
		return []etcdMachine{m}
	}
	g.replace(t, "--unit etcd", at(other.machines[0].address), false, "may be another cluster's")
	g.replace(t, "--unit etcd", at(strings.Replace(one.address, "127.0.0.1", "127.0.0.2", 1)), false, "cleatd would listen only on")
	g.replace(t, "--manifest etcd.yaml", g.machines, false, "absolute path")
	settings := one.settings(t)
	testca.Write(t, one.dir+"/cleatd.toml", bytes.Replace(settings, []byte("cert-file"), []byte("#"), 1))
	testca.Write(t, one.dir+"/pid", []byte("1"))
	g.replace(t, "--unit etcd", g.machines, false, "cannot use every member", "is not the etcd on port", "has not fenced")
	testca.Write(t, one.dir+"/cleatd.toml", settings)

	must(t, os.Mkdir(one.dir+"/calls", 0o700)) // so that systemctl fails after the take-over
	g.replace(t, "--unit etcd --accept-warnings", g.machines, false, "cannot disable", "etcd is stopped on: no machine")
	must(t, os.Remove(one.dir+"/calls"))
	g.replace(t, "--unit etcd --resume", at(other.machines[0].address), false, "did not check")
	flags := g.flags
	g.flags = append([]string{"--cacert=/missing"}, flags[1:]...)
	g.replace(t, "--unit etcd --resume", g.machines, false, "/missing", "has not confirmed")
	g.flags = flags
	source := g.connect(t, one)
	_, err := source.AlarmDisarm(t.Context(), new(clientv3.AlarmMember))
	must(t, err)
	g.replace(t, "--unit etcd --resume", g.machines, false, "has not confirmed")
	mustDo(t, source, clientv3.OpPut("still", "running"))
}
