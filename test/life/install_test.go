// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"crypto/rand"
	"encoding/base64"
	"os"
	"time"

	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testca"
)

var oneYear = testca.Valid(-time.Hour, 365*24*time.Hour)

// install sets everything up on the previous version, by the manual.
func (l *life) install() {
	l.createSecrets()
	for _, name := range []string{"alpha", "bravo", "charlie"} {
		l.members = append(l.members, l.newMachine(name, l.previous()))
	}
	for _, m := range l.members {
		m.configureMember(hashInterval)
		m.start()
	}
	first := l.members[0]
	l.oldestFormat = first.awaitStatus("three voters run", checkVoters).GetDataFormat().GetCurrent()
	l.enableAuthentication()
	l.exportClusterKey()

	l.agent = l.newMachine("agent", l.previous())
	l.agent.configure("")
	l.agent.start()
	l.agent.awaitLeader()
	l.logAgentIn()

	l.setSite(l.newMachine("site", l.previous()))
	l.follow = l.newService("follow", 1)
	l.logFollowIn()
	l.startSecondSite()

	l.prometheus = l.startPrometheus()
	l.kubernetes = l.newKubernetes()
	l.publishAddresses()
	l.startClients()
	l.kubernetes.start()
	l.startIntruders()
	l.awaitBackup()
	l.testIdentity()
}

func (l *life) createSecrets() {
	l.corp = testca.Root(l.t, "Corp CA", testca.Valid(-time.Hour, 10*365*24*time.Hour))
	l.writeFile("corp.crt", string(testca.PEM(l.corp)))
	l.writeFile("cluster-token", base64.StdEncoding.EncodeToString(randomBytes(32)))
	l.writeFile("passphrase", rand.Text())
	identity := testage.NewIdentity()
	l.writeFile("identity.txt", identity.String()+"\n")
	l.recipient = identity.Recipient().String()
	l.must(os.Mkdir(l.path("backups"), 0o700))
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // it never fails
	return b
}

// enableAuthentication gives mallory the rights of an application, so that only the revocation of
// her certificates stops her. kube-apiserver needs the role root, because it compacts the history.
func (l *life) enableAuthentication() {
	m := l.members[0]
	m.ctl("user", "add", "root", "--no-password")
	for _, role := range []string{"root", "app", "guest"} {
		m.ctl("role", "add", role)
	}
	m.ctl("role", "grant-permission", "app", "readwrite", "app/", "--prefix")
	m.ctl("role", "grant-permission", "guest", "read", "public/", "--prefix")
	roles := map[string]string{"apiserver": "root", "app-corp": "app", "mallory": "app", "guest": "guest"}
	for user, role := range roles {
		m.ctl("user", "add", user, "--no-password")
		m.ctl("user", "grant-role", user, role)
	}
	m.ctl("user", "add", "prom", "--no-password") // without a role, it gets the metrics of all teams
	m.ctl("auth", "enable")
}

func (l *life) exportClusterKey() {
	l.must(os.RemoveAll(l.path("cluster-key.age")))
	l.members[0].ctl("ca", "key", "export", l.path("cluster-key.age"), "--passphrase-file", l.path("passphrase"))
}

// login creates a token with the flags, and saves a context in a home directory.
func (l *life) login(home, context string, tokenFlags ...string) {
	token := l.members[0].printed(append([]string{"token", "create"}, tokenFlags...)...)
	l.run(home, l.cleatctl(), append([]string{"login", "--force", "--context", context}, token...)...)
}

func (l *life) logApplicationIn() { l.login("app", "prod", "--client", "app-login", "--role", "app") }

func (l *life) logFollowIn() { l.login("follow", "source", "--client", "follower", "--role", "root") }

func (l *life) logAgentIn() {
	token := l.members[0].printed("token", "create", "--client", "web", "--role", "app")
	l.agent.ctl(append([]string{"login", "--agent"}, token...)...)
}

func (l *life) setSite(m *machine) {
	l.site = m
	l.siteHost.Store(&m.host)
}

// startSecondSite lets an empty machine follow. It serves no client until its first load, so it
// trusts the outside CA from its start.
func (l *life) startSecondSite() {
	if l.site.program == l.previous() {
		l.startPreviousSecondSite()
		return
	}
	l.site.configure(l.site.outsideSettings())
	l.site.start()
	l.site.found("--second-site")
	l.startFollow()
	l.site.awaitStatus("it follows", checkFollows)
}

// startPreviousSecondSite trusts the outside CA only after the first load. The previous version creates
// a cluster at its start, which has no users and no revocations, and would let any client of that CA write.
func (l *life) startPreviousSecondSite() {
	l.site.configure("")
	l.site.start()
	l.site.awaitLeader()
	l.startFollow()
	l.site.awaitStatus("it follows", checkFollows)
	l.site.configure(l.site.outsideSettings())
	l.site.cleatd("reload")
}

// awaitSecondSite waits until it has all writes that were acknowledged before the call.
func (l *life) awaitSecondSite() {
	revision := l.revision()
	l.await("the second site has caught up", func() error {
		reached := l.site.revision()
		return require(reached >= revision, "it is at revision %d of %d", reached, revision)
	})
}

// startFollow runs the command of cleatctl-follow.service.
func (l *life) startFollow() {
	l.follow.start(l.cleatctl(), "--socket", l.site.socket(), "follow", "--retry", "--context", "source")
}

// publishAddresses tells the members' addresses to those who have them in their configuration.
// The agent and follow must find them by themselves.
func (l *life) publishAddresses() {
	endpoints := l.addresses(clientPort)
	l.endpoints.Store(&endpoints)
	l.prometheus.setTargets("members", endpoints...)
	l.prometheus.setTargets("site", l.site.host+metricsPort)
	for _, client := range l.clients.direct {
		client.SetEndpoints(endpoints...)
	}
}

// reconnectClients gives new addresses to kube-apiserver, which reads them only at its start. It also
// does for the application's login what its hourly timer would.
func (l *life) reconnectClients() {
	l.kubernetes.restartAPIServer()
	l.members[0].awaitStatus("three voters run", checkVoters)
	l.run("app", l.cleatctl(), "renew", "--all")
}

// renewLogin lets the application's login follow the addresses of a cluster with a new ID.
func (l *life) renewLogin() {
	l.run("app", l.cleatctl(), "renew", "--all", "--force")
}

func (l *life) testIdentity() {
	l.members[0].ctl("backup", "verify", "--identity", l.path("identity.txt"))
}
