// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestOverview_FollowsTheLossOfLeaderAndQuorum(t *testing.T) {
	const stable = "--election-timeout=5s" // one stays the leader on a busy machine
	one, two, three := startMember(t, "one", stable), startWaiting(t, "two", stable), startWaiting(t, "three", stable)
	join := one.printed("invite --uses 2")
	two.run(join)
	three.run(join)
	b := three.open("")
	b.sees("main", "3 of 3", "intermediate", "Set backup-to")
	b.sees("header", "three", "cluster ", "(Unix socket)", "read-only")
	b.sees("canvas")
	b.click("Run doctor")
	b.sees(".card", "This machine", "fsync")

	one.member.Signal(t, syscall.SIGKILL)
	b.sees("tr", "one", "unreachable")
	for _, width := range []int{390, 1280} {
		b.resize(width, 768)
		b.sees(".finding", "one (", "unreachable")
		b.until(`[...document.querySelectorAll(".figure, canvas, table")].every(e =>
			e.getBoundingClientRect().top > document.querySelector(".finding").getBoundingClientRect().bottom)`)
	}
	b.until(`[...document.querySelectorAll(".figure")].some(e => /^Leader(two|three)$/.test(e.textContent))`)
	two.member.Signal(t, syscall.SIGKILL)
	b.sees(".figure", "no leader")
	b.sees(".finding", "reaches 1 of 3 voters", "cleatctl recover")
	b.sees("header", "outage")
	three.member.Signal(t, syscall.SIGKILL)
	b.sees("[role=alert]", "get the status")
	b.sees(".stale", "1 of 3")
	b.sees("header", "three", "no status")
}

func TestOverview_ShowsNothingStaleAsCurrent(t *testing.T) {
	m, laptop := startMember(t, "one"), newMachine(t)
	m.put("k", "")
	laptop.run(m.printed("token create --client alice") + " --context production")
	b := m.open("")
	b.until(`document.querySelector("main").innerText.includes("Members reachable")`)
	b.click("Run doctor")
	b.sees(".card", "This machine", "Checked at", "fsync")
	remote := laptop.start("ui --no-browser --context production").Await(t, `(http://\S+)\n`, 1)[1]

	m.member.Signal(t, syscall.SIGKILL)
	b.sees("[role=alert]", "get the status: the member is not running")
	b.sees("main", "Not current")
	b.until(`!/No problems found|Problems|Members reachable|--cacert|transport/
		.test(document.querySelector("main").innerText)`)
	b.sees(".card:not(.failed *) .finding", "not running")

	m.member.Start(t)
	b.until(`document.querySelector("main").innerText.includes("Members reachable")`)
	b.sees(".card", "This machine", "Checked at", "fsync")
	b.lacks("main", "not running")
	b.lacks("main", "Not current")

	b.visit("edit?prefix=")
	b.sees(".card:has(.editor)", "The keys as of ")

	b.visit("keys")
	b.sees("[role=treeitem]:not(.stale)", "k")
	m.member.Signal(t, syscall.SIGKILL)
	b.sees("[role=treeitem].stale", "k")

	b.call("Page.navigate", object{"url": remote})
	b.sees("[role=alert]", "get the status: no member responds at ")
}

// A stopped process stands for an ssh tunnel that hangs.
func TestTree_IsDimmedWhileTheCommandHangs(t *testing.T) {
	m := startMember(t, "one")
	m.put("folder/key", "")
	ui := m.start("ui --no-browser --command-timeout 10s")
	b := openBrowser(t, ui.Await(t, `(http://\S+)\n`, 1)[1])
	b.visit("keys?key=folder/key")
	b.sees("[aria-selected=true]:not(.stale)", "key")
	ui.Signal(t, syscall.SIGSTOP)
	defer ui.Signal(t, syscall.SIGCONT)
	b.sees("[role=treeitem].stale", "folder/")
	if b.evaluate(`!document.querySelector("[aria-selected=true].stale")`) == true {
		t.Error("the key in a dimmed folder looks current")
	}
}

func TestPages_NameTheMissingMembers(t *testing.T) {
	one, two := startMember(t, "one"), startWaiting(t, "two")
	two.run(one.printed("invite"))
	one.put("k", "")
	b := one.open("--write --command-timeout 2s")
	b.visit("keys?key=k")
	b.click("Edit")
	b.enter(".editor", "mine")
	two.member.Signal(t, syscall.SIGKILL)
	b.sees("header", "outage")
	b.click("Save")
	b.sees("[role=alert]", "nothing was written: the cluster has no leader")
	b.click("Cancel")
	b.choose("Discard")
	for _, page := range []string{"keys", "locks", "leases", "search?pattern=k", "space", "edit?prefix=", "compare?prefix=&at=1"} {
		b.visit(page)
		b.sees("[role=alert]", "two (", "is missing")
		b.lacks("[role=alert]", "deadline")
	}
}

func TestKeys_GoToFindsAFolderAndShowsOuterSpaces(t *testing.T) {
	m := startMember(t, "one")
	for _, key := range []string{"/app/host", "/app/host ", "/both", "/both/x"} {
		m.put(key, "")
	}
	b := m.open("--write")
	b.visit("keys")
	for _, c := range [][2]string{{"/app", "/app/"}, {"/both", "/both"}, {"/none", "/none"}, {"/app/host ", `/app/host\x20`}} {
		b.enter("[name=target]", c[0])
		b.press("Enter")
		b.until(`document.querySelector("h2.key").textContent === %s`, c[1])
	}
	b.sees("[aria-selected=true]", `host\x20`)
	b.click("Delete")
	b.choose("Delete key")
	b.sees("[role=status]", "Done")
	m.holds("/app/", "/app/host=")
}

func TestSearch_TakesTextLiterallyUnlessAskedOtherwise(t *testing.T) {
	m := startMember(t, "one")
	m.run("put price $5", "put bracketed (a)", "put plain a")
	b := m.open("")
	for typed, found := range map[string]string{"$5": "price", "(a)": "bracketed"} {
		b.visit("search")
		b.enter("[name=pattern]", typed)
		b.press("Enter")
		b.sees(".card", "1 match in", found)
	}
	b.visit("search?pattern=(a)&where=values&as=regexp")
	b.sees(".card", "2 matches in", "plain")
	b.sees("option:checked", "regular expression")
}

func TestTree_PagesFollowsChangesAndObeysTheKeyboard(t *testing.T) {
	m := startMember(t, "one")
	for i := range 250 {
		m.put(fmt.Sprintf("many/%03d", i), fmt.Sprintf(`{"number":%d}`, i))
	}
	b := m.open("")
	b.visit("keys")
	b.sees("[role=tree]", "199", "More keys")
	b.sees("main", "cleatctl ui with --write")
	b.lacks("[role=tree] .key", "200")
	b.enter("[name=target]", "")
	b.press("Tab End Enter")
	b.sees(":focus", "200")
	b.press("ArrowDown Enter")
	b.sees("pre", `"number": 201`)
	b.click("YAML")
	m.put("many/201", `{"number":7}`)
	m.put("many/new", "")
	b.sees("pre", "number: 7")
	b.sees("[role=tree]", "new")
	b.lacks("button", "Edit")
	b.sees("main", "cleatctl ui with --write")
	b.press("ArrowLeft ArrowLeft")
	b.sees("[aria-expanded=false]:focus", "many/")
	b.enter("[name=target]", "many/240")
	b.press("Enter")
	b.sees("[aria-selected=true]", "240")

	for scheme, background := range map[string]string{"light": "rgb(244, 246, 249)", "dark": "rgb(15, 19, 26)"} {
		b.call("Emulation.setEmulatedMedia", object{"features": []object{{"name": "prefers-color-scheme", "value": scheme}}})
		b.until(`getComputedStyle(document.body).backgroundColor === %s`, background)
	}
}

func TestPages_ShowHTMLAsTextWithinTheWindow(t *testing.T) {
	const markup = `<img src=x onerror=alert(1)>&amp;`
	m := startMember(t, "one")
	key := markup + "/" + strings.Repeat("long", 100)
	m.put(key, markup+strings.Repeat("long", 100))
	session, err := concurrency.NewSession(m.client, concurrency.WithTTL(600))
	must(t, err)
	must(t, concurrency.NewElection(session, markup+"-leader").Campaign(t.Context(), markup))
	<-m.client.Watch(t.Context(), key, clientv3.WithCreatedNotify())
	b := m.open("--write")
	for page, selector := range map[string]string{
		"keys": "td", "keys?key=" + url.QueryEscape(key): "pre", "search?pattern=onerror": "td span", "space?prefix=": ".treemap b",
		"edit?prefix=": ".editor", "compare?prefix=&at=1": ".added", "clients": "td", "locks": "td div", "leases": "td",
		"search?as=regexp&pattern=(" + url.QueryEscape(markup): "[role=alert]",
	} {
		b.visit(page)
		b.sees(selector, markup)
		for _, width := range []int{390, 800, 1280} {
			b.resize(width, 768)
			b.until(`!document.querySelector("main img") && document.documentElement.scrollWidth <= innerWidth`)
		}
	}
}

func TestPages_HaveOnlyTheRightsOfTheContext(t *testing.T) {
	m, alice := startMember(t, "one"), newMachine(t)
	m.put("app/key", "visible value")
	m.put("secret/key", "hidden value")
	m.run("role add app", "role grant-permission app read app/ --prefix", "user add root --no-password", "user grant-role root root", "auth enable")
	alice.run(m.printed("token create --client alice --role app") + " --context production")
	b := alice.open("--write")
	b.sees("main", "1 of 1")
	b.sees("header", "production", "as alice", "writable")
	for _, page := range []string{"keys", "search?pattern=value", "space?prefix="} {
		b.visit(page)
		b.sees("td", "app/")
		b.lacks("main", "secret")
	}
	for _, page := range []string{"keys?prefix=secret/", "keys?key=secret/key", "edit?prefix=secret/", "space?prefix=secret/"} {
		b.visit(page)
		b.sees("[role=alert]", "permission denied")
	}
	b.visit("keys?key=app/key")
	b.click("Delete")
	b.sees("dialog h2", "from cluster production?")
	b.choose("Delete key")
	b.sees("[role=alert]", "nothing was written", "permission denied")
}

func TestCompare_TwoClusters(t *testing.T) {
	production, staging := startMember(t, "production"), startMember(t, "staging")
	production.put("/app/replicas", "nine")
	production.put("/app/same", "1")
	staging.put("/app/replicas", "two")
	staging.put("/app/same", "1")
	production.run(staging.printed("token create --client alice") + " --context staging")
	b := production.open("--compare staging")
	b.visit("compare?prefix=/app/")
	b.click("Compare")
	b.sees("main", "1 key differs", "- two", "+ nine")
	b.lacks("main", "undo")
}

func TestLaunch_PassesTheTokenInAPrivateFile(t *testing.T) {
	m := startMember(t, "one")
	must(t, os.WriteFile(m.dir+"/xdg-open", []byte("#!/bin/sh\nln -s \"$1\" \"$TMPDIR/opened\"\n"), 0o700))
	m.env = append(m.env, "PATH="+m.dir+":"+os.Getenv("PATH"), "DISPLAY=none", "SUDO_USER=")
	ui := m.start("ui")
	var file string
	testprocess.Eventually(t, "the browser is started", func() (err error) {
		file, err = os.Readlink(m.dir + "/opened")
		return err
	})
	if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 {
		t.Fatalf("the file is %v, %v", info, err)
	}
	b := openBrowser(t, "file://"+file)
	b.sees("main", "1 of 1")
	b.until(`!location.href.includes("token")`)
	if code := ui.Stop(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	b.sees("[role=alert]", "cleatctl ui does not respond")
	if _, err := os.Stat(file); err == nil {
		t.Error("the file is still there")
	}
}

func TestKey_UpdateKeepsTheScrollPosition(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", strings.Repeat("line\n", 200)+"first")
	b := m.open("")
	b.visit("keys?key=k")
	b.until(`(document.querySelector("pre").scrollTop = 500, document.querySelector("pre").scrollTop === 500)`)
	m.put("k", strings.Repeat("line\n", 200)+"second")
	b.sees("pre", "second")
	b.until(`document.querySelector("pre").scrollTop === 500`)
}

func TestKeys_ReportAMemberThatHangs(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "")
	b := m.open("--command-timeout 1s")
	b.visit("keys")
	b.sees("td", "k")
	m.member.Signal(t, syscall.SIGSTOP)
	defer m.member.Signal(t, syscall.SIGCONT)
	b.sees(".stale", "k")
}

// A browser opens at most six connections to one server.
func TestTree_CancelsItsRequestsWhenTheUserLeaves(t *testing.T) {
	m := startMember(t, "one")
	b := m.open("--command-timeout 1h")
	m.member.Signal(t, syscall.SIGSTOP)
	defer m.member.Signal(t, syscall.SIGCONT)
	for i := range 6 {
		b.visit(fmt.Sprint("keys?key=", i))
	}
	b.visit("compare?prefix=&at=never")
	b.sees("[role=alert]", "invalid time")
}

func TestOverview_WorksThroughAnAgent(t *testing.T) {
	m, agent := startMember(t, "one"), startWaiting(t, "web")
	agent.run(m.printed("token create --client web") + " --agent")
	b := agent.open("")
	b.sees("main", "This machine is an agent", "No problems found")
	b.sees("header", "web", "cluster ")
}

// The response arrives steadily at 1 Mbit/s, but takes longer than the default timeout.
func TestKey_LargeValueLoadsOverASlowTunnel(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", strings.Repeat("\x00\x9c\xffa", 100<<10))
	b := m.open("--command-timeout 5s")
	b.call("Network.enable", object{})
	b.call("Network.emulateNetworkConditions", object{"offline": false, "latency": 0, "downloadThroughput": 125000, "uploadThroughput": -1})
	b.visit("keys?key=k")
	b.sees("p", "version 1")
}

func TestKey_ReportsATunnelThatHangsWithinAResponse(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", strings.Repeat("a", 100<<10))
	address, err := url.Parse(m.start("ui --no-browser --command-timeout 2s").Await(t, `(http://\S+)\n`, 1)[1])
	must(t, err)
	var hangs atomic.Bool
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address.Host})
	tunnel := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !hangs.Load() || r.URL.Path != "/api/key" {
			proxy.ServeHTTP(w, r)
			return
		}
		fmt.Fprint(w, "{")
		w.(http.Flusher).Flush()
		<-t.Context().Done()
	}))
	t.Cleanup(tunnel.Close)
	b := openBrowser(t, tunnel.URL+"/#"+address.Fragment)
	b.visit("keys?key=k")
	b.sees("p", "version 1")
	hangs.Store(true)
	b.sees(".stale", "version 1")
}

func TestSpace_EveryTileHasALabel(t *testing.T) {
	m := startMember(t, "one")
	m.put("skewed/large", strings.Repeat("x", 1<<20))
	m.put("skewed/tiny", "")
	for i := 1; i <= 80; i++ {
		m.put(fmt.Sprint("many/", i), strings.Repeat("x", 6000/i))
	}
	b := m.open("")
	for prefix, labels := range map[string][]string{"skewed/": {"large", "tiny"}, "many/": {"6 kB", " others"}} {
		b.visit("space?prefix=" + prefix)
		for _, width := range []int{390, 1280} {
			b.resize(width, 768)
			b.sees(".treemap", labels...)
			b.until(`[...document.querySelectorAll(".treemap a")].every(tile => {
				const name = tile.querySelector("b"), inner = name.getBoundingClientRect(), outer = tile.getBoundingClientRect();
				const isWhole = name.scrollWidth <= name.clientWidth && name.scrollHeight <= name.clientHeight;
				return isWhole && inner.right <= outer.right && inner.bottom <= outer.bottom && outer.right <= innerWidth;
			})`)
		}
	}
}
