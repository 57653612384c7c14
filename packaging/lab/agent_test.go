// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"strings"
	"testing"
)

// formAgent installs a member, and an agent that has only the package and a token. Its
// user is web1.
func formAgent(member, agent *machine) {
	member.t.Helper()
	member.installDeb(newestPackages)
	address := member.networkPort.address
	member.writeFile("/etc/cleat/cleatd.toml", fmt.Sprintf("advertise = %q\n", address))
	member.run("cleatctl", "init")
	secret := strings.Fields(member.run("cleatctl", "token", "create", "--client", "web1"))[3]
	agent.sh("install -d -m 700 /etc/credstore")
	agent.writeFile("/etc/credstore/cleatd.join", address+":2381\n")
	agent.writeFile("/etc/credstore/cleatd.agent-token", secret+"\n")
	agent.installDeb(newestPackages)
}

// TestAgent_ServesAMachineWithThePackageAndATokenOnly sets an agent up as docs/operate/agent.md
// says, and uses the cluster there without a certificate.
func TestAgent_ServesAMachineWithThePackageAndATokenOnly(t *testing.T) {
	n := newNetwork(t)
	one, web := newMachineOn(t, trixie, "one", n.addPort()), newMachineOn(t, trixie, "web", n.addPort())
	token := func(user string) (login string) { return one.run("cleatctl", "token", "create", "--client", user) }
	formAgent(one, web)
	one.run("cleatctl", "put", "foo", "bar")

	const get = "etcdctl --endpoints unix:///run/cleat/cleat.sock get foo --print-value-only"
	asWebServer := func() result { return web.execAs("www-data", strings.Fields(get)...) }
	if got := web.sh(get); got != "bar" {
		t.Errorf("got %q", got)
	}
	wantContains(t, web.run("cleatctl", "status"), "user          web1, connected to one (10.0.0.1:2379)")
	if s := asWebServer(); s.code == 0 {
		t.Errorf("www-data has access: %v", s)
	} else {
		wantContains(t, s.stderr, "cleatctl login --agent --for www-data --token TOKEN HOST:2381")
	}
	web.sh(token("web") + " --agent --for www-data")
	wantAccess := func(when string) {
		t.Helper()
		eventually(t, "www-data has access "+when, func() error {
			if s := asWebServer(); s.stdout != "bar" {
				return fmt.Errorf("%v", s)
			}
			return nil
		})
	}
	wantAccess("after its login")
	for _, f := range web.serviceFindings() {
		t.Errorf("cleatctl doctor: %v", f)
	}

	web.run("systemctl", "restart", "cleatd") // the socket stays open, and requests wait
	if s := asWebServer(); s.stdout != "bar" {
		t.Errorf("during a restart of the agent: %v", s)
	}
	one.run("systemctl", "restart", "cleatd")
	if s := asWebServer(); s.stdout != "bar" {
		t.Errorf("during a restart of the member: %v", s)
	}
	web.cutPower()
	web.start()
	wantAccess("after a power loss")
	web.installDeb(newestPackages) // as an upgrade does
	wantAccess("after an upgrade")

	web.sh("rm /etc/credstore/cleatd.*; systemctl restart cleatd; cleatctl logout --agent; cleatctl init")
	eventually(t, "the machine has a member", func() error {
		if s := web.exec("cleatctl", "get", "foo"); s.code != 0 || s.stdout != "" {
			return fmt.Errorf("%v", s)
		}
		return nil
	})
	if mode := web.run("stat", "-c", "%a %U %G", "/run/cleat/cleat.sock"); mode != "660 cleat cleat" {
		t.Errorf("the member's socket has %s", mode)
	}
	web.wantNoWarnings()
}

const patroniPage = "operate/postgresql.md"

// webBackend lets HAProxy also forward to the instances that cleatctl register publishes.
const webBackend = `
listen web
  mode http
  bind 127.0.0.1:8000
{{- range gets "/skydns/local/skydns/web/*"}}
  server {{base .Key | word}} {{with json .Value}}{{word .host}}:{{word .port}}{{end}}
{{- end}}
`

// setUpPatroni takes the steps of patroniPage on an agent whose user is web1, and whose
// image already has the packages.
func setUpPatroni(m *machine) {
	m.t.Helper()
	local := strings.NewReplacer("app@", "web1@", "10.0.0.5", m.networkPort.address)
	block := func(part string) string { return local.Replace(documented(m.t, patroniPage, part)) }
	for _, part := range []string{"pg_dropcluster", "listen-agent", "dcs.yml", "pg_createconfig_patroni", "mkdir"} {
		m.sh(block(part))
	}
	m.writeFile("/etc/cleat/render.d/haproxy.tmpl", block("listen postgresql")+webBackend)
	m.writeFile("/etc/cleat/render.d/haproxy.toml", block("source = "))
	m.sh(block("cleatctl-render"))
}

// TestAgent_RunsPatroniAndHAProxyWithoutCertificates types the example of docs/operate/postgresql.md on
// a machine that has only packages and a token.
func TestAgent_RunsPatroniAndHAProxyWithoutCertificates(t *testing.T) {
	n := newNetwork(t)
	one, web := newMachineOn(t, trixie, "one", n.addPort()), newMachineOn(t, database, "web1", n.addPort())
	formAgent(one, web)
	setUpPatroni(web)
	awaitOutput := func(want, command string) {
		t.Helper()
		eventually(t, command, func() error {
			if s := web.exec("sh", "-ec", command); s.stdout != want {
				return fmt.Errorf("want %q: %v", want, s)
			}
			return nil
		})
	}
	awaitOutput("CREATE ROLE", `runuser -u postgres -- psql -c "create role app login password 'local'"`)
	const primary = "PGPASSWORD=local psql -h 127.0.0.1 -p 5000 -U app -Atc 'select not pg_is_in_recovery()' postgres"
	awaitOutput("t", primary)
	awaitOutput("/postgresql-common/17-main/leader\nweb1", documented(t, patroniPage, "cleatctl get"))
	awaitOutput("127.0.0.1:5000 - accepting connections", documented(t, patroniPage, "pg_isready"))

	web.sh(one.run("cleatctl", "token", "create", "--client", "web") + " --agent --for www-data")
	web.writeFile("/etc/systemd/system/web.service", "[Service]\nExecStart=python3 -m http.server 8080 -d /usr/share/doc/cleat\n[Install]\nWantedBy=multi-user.target\n")
	web.writeFile("/etc/systemd/system/web-register.service", strings.NewReplacer(
		"10.0.0.5", "10.0.0.2", "/health", "/", "[Service]", "[Service]\nUser=www-data",
	).Replace(documented(t, "operate/service-discovery.md", "BindsTo=web.service")))
	web.run("systemctl", "enable", "--now", "web", "web-register")
	const status = `curl -s -o /dev/null -w '%{http_code}' http://127.0.0.1:8000`
	awaitOutput("200", status)
	web.run("systemctl", "stop", "web")
	awaitOutput("503", status)

	settings := web.sh("grep -rhv '^ *#' /etc/patroni /etc/haproxy/haproxy.cfg /etc/cleat /etc/systemd/system/*.service")
	wantContains(t, settings, "etcd3: ")
	wantContains(t, settings, "server web1 10.0.0.2:5432")
	for _, word := range []string{"cert", ".crt", ".key", ".pem", "https", "ssl", "tls"} {
		if strings.Contains(settings, word) {
			t.Errorf("%q is in the settings:\n%s", word, settings)
		}
	}
	web.cutPower()
	web.start()
	awaitOutput("t", primary)
	awaitOutput("200", status)
	if text := web.journal("-u", "web-register"); strings.Contains(text, "denied") {
		t.Errorf("www-data had no access after the boot:\n%s", text)
	}
}
