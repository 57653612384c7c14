// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// postgres starts PostgreSQL servers with Patroni, as the Debian package's user:
// PostgreSQL refuses to run as root.
type postgres struct {
	dir   string // for the data and settings of the servers
	bin   string // PostgreSQL's programs
	uid   uint32
	gid   uint32
	etcd3 string // Patroni's settings for the cluster
}

// configuration is that of docs/start/applications.md, for two servers on one machine and with
// a short interval. The settings for etcd3 follow it.
const configuration = `
scope: app
name: %[1]s
restapi: {listen: "127.0.0.1:%[2]d", connect_address: "127.0.0.1:%[2]d"}
etcd3: {%[4]s}
bootstrap:
  dcs: {ttl: 30, loop_wait: 1, retry_timeout: 10}
  initdb: [{encoding: UTF8}, {locale: C}]
postgresql:
  listen: 127.0.0.1:%[3]d
  connect_address: 127.0.0.1:%[3]d
  data_dir: %[5]s/%[1]s
  pgpass: %[5]s/%[1]s.pgpass
  bin_dir: %[6]s
  authentication:
    superuser: {username: postgres, password: local}
    replication: {username: replicator, password: local}
  pg_hba: ["host all all 127.0.0.1/32 md5", "host replication replicator 127.0.0.1/32 md5"]
  parameters: {unix_socket_directories: %[5]s}
`

func (p *postgres) config(name string) string { return filepath.Join(p.dir, name+".yml") }

func (p *postgres) command(name string, args ...string) *exec.Cmd {
	c := exec.Command(name, args...)
	c.Dir = p.dir
	c.Env = append(os.Environ(), "HOME="+p.dir, "PGPASSWORD=local")
	c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: p.uid, Gid: p.gid}}
	return c
}

// sql runs a query on the server at a port.
func (p *postgres) sql(port int, query string) (string, error) {
	out, err := p.command(p.bin+"/psql", "-h", "127.0.0.1", "-p", strconv.Itoa(port), "-U", "postgres", "-Atc", query).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// roles returns the role of each running server, such as leader or replica. It asks
// Patroni's own API, because patronictl takes a second to start.
func (p *postgres) roles() (map[string]string, error) {
	r, err := http.Get("http://127.0.0.1:8008/cluster")
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	var response struct {
		Members []struct{ Name, Role, State string }
	}
	if err := json.NewDecoder(r.Body).Decode(&response); err != nil {
		return nil, fmt.Errorf("%s: %w", r.Status, err)
	}
	roles := map[string]string{}
	for _, m := range response.Members {
		if m.State == "running" || m.State == "streaming" {
			roles[m.Name] = m.Role
		}
	}
	return roles, nil
}

func newPostgres(t *testing.T, dir string) *postgres {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("only root has a network of its own and may start programs as PostgreSQL's user")
	}
	for _, program := range []string{"patroni", "patronictl"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatalf("%v: run make setup", err)
		}
	}
	bins, err := filepath.Glob("/usr/lib/postgresql/*/bin")
	if err != nil || len(bins) == 0 {
		t.Fatalf("no PostgreSQL (%v): run make setup", err)
	}
	who, err := user.Lookup("postgres")
	if err != nil {
		t.Fatal(err)
	}
	uid, _ := strconv.Atoi(who.Uid) // always a number on Linux
	gid, _ := strconv.Atoi(who.Gid)
	p := &postgres{dir: dir + "/pg", bin: bins[len(bins)-1], uid: uint32(uid), gid: uint32(gid)}
	if err := os.Mkdir(p.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	p.own(t, dir, p.dir)
	return p
}

// own gives files to the user of the servers.
func (p *postgres) own(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		if err := os.Chown(path, int(p.uid), int(p.gid)); err != nil {
			t.Fatal(err)
		}
	}
}

func (p *postgres) start(t *testing.T, name string, api, port int) *testprocess.Process {
	t.Helper()
	text := fmt.Sprintf(configuration, name, api, port, p.etcd3, p.dir, p.bin)
	if err := os.WriteFile(p.config(name), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return testprocess.Start(t, p.command("patroni", p.config(name)))
}

func (p *postgres) await(t *testing.T, want map[string]string) {
	t.Helper()
	testprocess.Eventually(t, fmt.Sprintf("the roles are %v", want), func() error {
		is, err := p.roles()
		if err == nil && fmt.Sprint(is) != fmt.Sprint(want) {
			err = fmt.Errorf("the roles are %v", is)
		}
		return err
	})
}

// Patroni elects PostgreSQL's leader with a leased key, and watches that key and its
// settings.
func TestPatroni_SwitchesPostgreSQLsLeader(t *testing.T) {
	dir := testprocess.TempDir(t)
	p := newPostgres(t, dir)
	_, app := startMember(t, dir)
	p.own(t, app.Dir, app.CAFile, app.CertFile, app.KeyFile)
	p.etcd3 = fmt.Sprintf("hosts: %q, protocol: https, cacert: %s, cert: %s, key: %s",
		clientAddress, app.CAFile, app.CertFile, app.KeyFile)
	p.switchLeader(t)
}

// Behind an agent the settings have no certificate, and the member list leads to the agent.
func TestPatroni_UsesAnAgent(t *testing.T) {
	dir := testprocess.TempDir(t)
	p := newPostgres(t, dir)
	startAgent(t, "app@127.0.0.1:2390")
	p.etcd3 = `hosts: "127.0.0.1:2390"`
	p.switchLeader(t)
}

func (p *postgres) switchLeader(t *testing.T) {
	t.Helper()
	p.start(t, "one", 8008, 5432)
	p.await(t, map[string]string{"one": "leader"})
	p.start(t, "two", 8009, 5433)
	p.await(t, map[string]string{"one": "leader", "two": "replica"})
	if _, err := p.sql(5432, "create table kept as select 42 as answer"); err != nil {
		t.Fatal(err)
	}
	run(t, p.command("patronictl", "-c", p.config("one"), "switchover", "--master", "one", "--candidate", "two", "--force"))
	p.await(t, map[string]string{"one": "replica", "two": "leader"})
	testprocess.Eventually(t, "the new leader has the table and takes writes", func() error {
		got, err := p.sql(5433, "update kept set answer = answer + 1 returning answer")
		if err == nil && !strings.HasPrefix(got, "43") {
			err = fmt.Errorf("the answer is %q", got)
		}
		return err
	})
}
