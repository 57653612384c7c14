// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// limitedTeams has a team with a prefix of its own, and one whose prefix shares a quota with others.
const limitedTeams = `
authentication: true
users: {root: {roles: [root]}, alice: {roles: [shop]}, bob: {roles: [batch]}, prometheus: {roles: []}}
roles:
  shop: {permissions: [{allow: readwrite, prefix: /shop/}], rate: {writes: 5000}}
  batch: {permissions: [{allow: readwrite, prefix: /jobs/batch/}], rate: {writes: 1}}
quotas: {/shop/: 1000, /shop/cart/: 2000, /jobs/: 3000}
`

func (m member) applyLimits(t *testing.T, access string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(path, []byte(access), 0o600); err != nil {
		t.Fatal(err)
	}
	m.Ctl(t, "access", "apply", path, "--yes")
}

// as returns a function that runs cleatctl at the client port, and returns stdout and stderr.
func (m member) as(t *testing.T, user string) func(line string) string {
	flags := append(m.IssueCertificate(t, user).Flags(), "--endpoints=https://"+m.Address(t, "client"))
	return func(line string) string {
		args := append(strings.Fields(line), flags...)
		out, _ := clientCommand(t.Context(), program(t, cleatctl), args...).CombinedOutput() // it may be meant to fail
		return string(out)
	}
}

// at is as for the socket.
func (m member) at(t *testing.T) func(line string) string {
	return func(line string) string {
		stdout, stderr, _ := m.TryCtl(t, strings.Fields(line)...)
		return stdout + stderr
	}
}

// awaitTexts waits until the output of a line has the texts, and lacks those that begin with "!".
// Words are separated by one space.
func awaitTexts(t *testing.T, run func(string) string, line string, texts ...string) {
	t.Helper()
	testprocess.Eventually(t, line, func() error {
		out := run(line)
		for _, text := range texts {
			text, absent := strings.CutPrefix(text, "!")
			if strings.Contains(strings.Join(strings.Fields(out), " "), text) == absent {
				return fmt.Errorf("%q should be absent: %v, in\n%s", text, absent, out)
			}
		}
		return nil
	})
}

// limitSeries returns a function that scrapes a URL, and returns the series of limits.
func limitSeries(client *http.Client) func(url string) string {
	return func(url string) (series string) {
		response, err := client.Get(url + "/metrics")
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body) // the caller misses what it expects
		for line := range strings.Lines(string(body)) {
			if strings.HasPrefix(line, "cleat_limit_") {
				series += line
			}
		}
		return response.Status + "\n" + series
	}
}

// putBytes returns the command that stores n bytes, including the key.
func putBytes(key string, n int) string { return "put " + key + " " + strings.Repeat("v", n-len(key)) }

func TestLimits_ShowToTheAdministratorAtEveryMember(t *testing.T) {
	t.Parallel()
	one := startCleatd(t, append(joinable, "--listen-metrics=127.0.0.1:0")...)
	two := startJoined(t, one, "--name=two")
	startJoined(t, one, "--name=three")
	root, scrape, metrics := one.at(t), limitSeries(http.DefaultClient), "http://"+one.Address(t, "metrics")
	one.must(t, "lease grant 600")
	one.must(t, putBytes("/shop/a", 850))
	awaitTexts(t, root, "du", "(total)", "!QUOTA")
	awaitTexts(t, root, "top --once", "BEHIND", "!LIMIT")
	awaitTexts(t, scrape, metrics, "200 OK", "!cleat_limit")

	one.applyLimits(t, limitedTeams)
	const near, far = "1.0 kB 850 B 85% near /shop/", "2.0 kB 0 B 0% ok /shop/cart/"
	awaitTexts(t, root, "du /shop/", "(total) QUOTA USED USE% STATE PREFIX "+near+" "+far, "!/jobs/")
	awaitTexts(t, root, "du /shop/a", near, "!/shop/cart/")
	awaitTexts(t, root, "du --limit 1", near, "more quotas follow", "!/jobs/")
	awaitTexts(t, root, "du /shop/a -w json",
		`"quotas":[{"kind":"quota","subject":"/shop/","used":850,"limit":1000,"state":"near"}]`)
	awaitTexts(t, root, "status", "warning prefix /shop/ uses 850 B of its 1.0 kB quota: delete keys there")

	one.must(t, putBytes("/shop/a", 200)) // the old value counts as history
	awaitTexts(t, root, "put /shop/a v", "database space exceeded: prefix /shop/ has reached its quota of 1.0 kB",
		"cleatctl access apply", "!compact", "!disk")
	if out := two.must(t, "status"); strings.Count(out, "prefix /shop/ ") != 1 {
		t.Errorf("status does not name the quota once:\n%s", out)
	}
	awaitTexts(t, scrape, metrics, `cleat_limit_used{kind="quota",subject="/shop/"} 1050`,
		`cleat_limit_max{kind="write_rate",subject="shop"} 5000`,
		`cleat_limit_findings{code="limit-quota-reached",kind="quota",subject="/shop/"} 1`)
	awaitTexts(t, root, "endpoint health", "is healthy")
	awaitTexts(t, root, "maintain -- echo has the turn", "has the turn", "!cleatctl: found")

	bob := two.as(t, "bob")
	flooded := func(line string) string {
		for range 3 {
			bob("put /jobs/batch/k v")
		}
		return root(line)
	}
	awaitTexts(t, flooded, "status", "role batch has reached its rate of 1 writes/s on two,", "!cleatctl: found")
	awaitTexts(t, flooded, "top --once", "105% reached - /shop/", "reached two batch", "0% ok three batch")

	one.applyLimits(t, strings.Replace(limitedTeams, "/shop/: 1000", "/shop/: 9000", 1))
	awaitTexts(t, root, "status", "MEMBER", "!/shop/")
}

func TestLimits_ShowATeamOnlyItsOwn(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	m.applyLimits(t, limitedTeams)
	alice, bob := m.as(t, "alice"), m.as(t, "bob")
	m.must(t, putBytes("/shop/a", 1000))
	m.must(t, putBytes("/jobs/secret", 3456))
	awaitTexts(t, m.at(t), "du", "reached /jobs/", "reached /shop/", "ok /shop/cart/")

	awaitTexts(t, alice, "du", "1.0 kB 1.0 kB 100% reached /shop/", "!jobs")
	awaitTexts(t, bob, "du", "3.0 kB ? ? reached /jobs/", "!shop", "!3.5 kB")
	for _, line := range []string{"status", "top --once", "put /shop/cart/k v"} {
		awaitTexts(t, alice, line, "/shop/", "!jobs", "!batch")
	}
	awaitTexts(t, bob, "top --once --json", `"subject":"/jobs/","used":null`, `"subject":"batch"`, "!shop")
	awaitTexts(t, bob, "status --json", `"useHidden":true`, `!"3456"`, "!shop")
	awaitTexts(t, bob, "put /jobs/batch/k v", "prefix /jobs/ has reached its quota of 3.0 kB", "!compact")
	m.must(t, "user add carol:secret")
	m.must(t, "user grant-role carol shop")
	awaitTexts(t, m.at(t), "put /shop/k v --user carol:secret", "prefix /shop/ has reached its quota")

	for user, texts := range map[string][]string{
		"alice":      {`cleat_limit_used{kind="quota",subject="/shop/"} 1000`, "!jobs", "!batch"},
		"bob":        {`cleat_limit_max{kind="quota",subject="/jobs/"} 3000`, "!3456", "!shop"},
		"prometheus": {`subject="/shop/"} 1000`, `subject="/jobs/"} 3456`},
		"stranger":   {"200 OK", "!cleat_limit"},
	} {
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: m.IssueCertificate(t, user).TLS(t)}}
		awaitTexts(t, limitSeries(client), "https://"+m.client, texts...)
		client.CloseIdleConnections()
	}
}

func TestLimits_ShowATenantOnlyItsNamespace(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run programs as other users")
	}
	t.Parallel()
	dir := testprocess.TempDir(t)
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	m, agent := startWithCA(t), startWaiting(t, "--data-dir="+dir+"/agent", "--socket="+dir+"/s")
	agent.must(t, m.createToken(t, "--client bob")+" --agent")
	agent.must(t, m.createToken(t, "--client alice")+" --agent --for 60234 --namespace /shop/cart/")
	tenant := func(line string) string {
		command := exec.Command(program(t, cleatctl), append(strings.Fields(line), "--socket="+dir+"/s")...)
		command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 60234, Gid: 60234}}
		out, err := command.CombinedOutput()
		return fmt.Sprintln(string(out), err)
	}
	m.applyLimits(t, strings.Replace(limitedTeams, "/shop/cart/: 2000", "/shop/cart/old/: 2000, /shop/ads/: 500", 1))
	m.must(t, putBytes("/shop/cart/old/a", 100))
	m.must(t, putBytes("/shop/ads/a", 1234))
	awaitTexts(t, tenant, "du", "1.0 kB ? ? reached (your namespace) 2.0 kB 100 B 5% ok old/", "!shop", "!ads", "!jobs")
	awaitTexts(t, tenant, "put k v", "(your namespace) has reached its quota of 1.0 kB", "!shop")
}
