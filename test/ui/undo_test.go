// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestUndo_DoesWhatIsShownAndCanBeTakenBack(t *testing.T) {
	m := startMember(t, "one")
	m.put("/app/a", "1")
	at := m.put("/app/b\xff", "1")
	m.run("del /app/a", "put /app/c 2", "put /other 2")
	m.put("/app/b\xff", "2")
	b := m.open("--write")
	b.visit(fmt.Sprint("compare?prefix=/app/&at=", at))
	b.click("Undo these changes")
	b.sees("dialog", "in cluster ", "restore/app/a", `revert/app/b\xff`, "delete/app/c")
	b.choose("Cancel")
	m.holds("/", "/app/b\xff=2 /app/c=2 /other=2")

	b.click("Undo these changes")
	before := m.put("/other", "3")
	b.choose("Put back 3 keys")
	b.sees("[role=status]", "Put back 3 keys")
	b.lacks("main", "keys differ")
	m.holds("/", "/app/a=1 /app/b\xff=1 /other=3")

	b.click(fmt.Sprint("compare with revision ", before-1))
	b.click("Undo these changes")
	b.choose("Put back 3 keys")
	b.sees("[role=status]", "Put back 3 keys")
	m.holds("/", "/app/b\xff=2 /app/c=2 /other=3")
}

// Through ssh, cleatctl's zone is not the browser's.
func TestUndo_ReadsTimesInTheZoneOfHistory(t *testing.T) {
	m := startMember(t, "one")
	m.env = append(m.env, "TZ=Asia/Tokyo")
	m.awaitTime(m.put("k", "first"))
	good := m.put("k", "good")
	made := m.awaitTime(good)
	m.run(fmt.Sprint("compaction ", good))
	b := m.open("--write")
	// Neither has daylight saving time: a time without an offset is refused in the repeated hour.
	for _, name := range []string{"Asia/Calcutta", "Pacific/Marquesas"} {
		zone, err := time.LoadLocation(name)
		must(t, err)
		b.call("Emulation.setTimezoneOverride", object{"timezoneId": name})
		b.reload()
		m.put("k", "bad")
		shown := made.In(zone).Format("2006-01-02 15:04:05.000 -07:00")
		chosen := fmt.Sprintf("revision %d of %s", good, shown)
		toTheSecond := strings.TrimSuffix(chosen, shown[19:])
		b.visit("keys?key=k")
		b.sees("td", shown)

		b.visit("compare?prefix=&at=2001-01-01")
		b.sees("[role=alert]", "2001-01-01 00:00:00 is before the history", "since "+toTheSecond)
		for _, typed := range []string{shown, shown[:23], shown[11:23]} {
			b.visit("compare?prefix=&at=" + url.QueryEscape(typed))
			b.sees("main", "From all keys at "+chosen, "- good")
		}
		b.click("Undo these changes")
		b.sees("dialog h2", chosen)
		b.choose("Put back 1 key")
		b.sees("[role=status]", "Put back 1 key")
		m.holds("", "k=good")

		b.visit("compare?prefix=&at=1")
		b.sees("[role=alert]", "the history begins at "+toTheSecond)
	}
}

func TestUndo_RefusesChangesThatWereNotShown(t *testing.T) {
	m := startMember(t, "one")
	at := m.put("a", "1")
	m.put("a", "2")
	b := m.open("--write")
	b.visit(fmt.Sprint("compare?prefix=&at=", at))
	b.sees("main", "1 key differs")
	m.put("a", "theirs")
	b.click("Undo these changes")
	b.sees("[role=alert]", `"a"`, "Compare again")

	b.click("Compare")
	b.sees("pre", "+ theirs")
	b.click("Undo these changes")
	b.sees("dialog")
	m.put("b", "theirs")
	b.choose("Put back 1 key")
	b.sees("[role=alert]", "nothing was written", `"b"`)
	m.holds("", "a=theirs b=theirs")
}

func TestUndo_LeavesLeasesAloneAndWarnsOfKubernetes(t *testing.T) {
	m := startMember(t, "one")
	lease, err := m.client.Grant(t.Context(), 600)
	must(t, err)
	m.put("/registry/unlocked", "1", clientv3.WithLease(lease.ID))
	at := m.put("/registry/plain", "1")
	m.run("del /registry/unlocked", "del /registry/plain")
	m.put("/registry/held", "1", clientv3.WithLease(lease.ID))
	b := m.open("--write")
	b.visit(fmt.Sprint("compare?prefix=/registry/&at=", at))
	b.click("Undo these changes")
	b.sees("dialog", "kube-controller-manager", "leaves alone 2 keys that have or had a lease")
	b.choose("Put back 1 key")
	b.sees("[role=status]", "Put back 1 key")

	b.visit(fmt.Sprint("compare?prefix=/registry/unlocked&at=", at))
	b.click("Undo these changes")
	b.sees("main", "Nothing to undo", "1 key that has or had a lease")

	b.visit("keys?key=/registry/unlocked")
	b.sees("main", "cannot be restored")
	b.lacks("button", "Restore")
	m.holds("/", "/registry/held=1 /registry/plain=1")
}

func TestUndo_IsOfferedOnlyWhereItIsSafe(t *testing.T) {
	m := startMember(t, "one")
	m.put("/web1", "")
	for i := range 201 {
		m.put(fmt.Sprint("/many/", i), "")
	}
	m.put("/app/a", "")
	b := m.open("--write")
	for _, c := range [][2]string{
		{"prefix=/app/&otherPrefix=/old/&at=1", "1 key differs"},
		{"prefix=/many/&at=1", "use cleatctl undo"},
	} {
		b.visit("compare?" + c[0])
		b.sees("main", c[1])
		b.lacks("button", "Undo")
	}
	b.visit("compare?prefix=/web&at=1")
	b.click("Undo these changes")
	b.sees("[role=alert]", "is ambiguous")

	b = m.open("")
	b.visit("compare?prefix=/app/&at=1")
	b.sees("main", "start cleatctl ui with --write")
	b.lacks("button", "Undo")
}

// The socket leads to another cluster after a restore or a join, and its revisions mean other values.
func TestUndo_NeverWritesToAnotherCluster(t *testing.T) {
	first, second := startMember(t, "first"), startMember(t, "second")
	at := first.put("k", "good")
	first.put("k", "bad")
	second.put("k", "unseen")
	second.put("k", "precious")
	b := first.open("--write")
	b.visit(fmt.Sprint("compare?prefix=&at=", at))
	b.click("Undo these changes")
	b.sees("dialog")
	first.member.Stop()
	must(t, os.Rename(second.member.Socket(), first.member.Socket()))
	b.choose("Put back 1 key")
	b.sees("main .notice")
	second.holds("", "k=precious")
	b.sees("[role=alert]", "now leads to cluster")
}

func TestUndo_RestoresAValueAboveTheClientsDefaultLimit(t *testing.T) {
	m := startMember(t, "one", "--max-request-bytes=4194304")
	large := strings.Repeat("a", 3<<20)
	m.put("a", "1")
	_, err := etcdserverpb.NewKVClient(m.client.ActiveConnection()).Put(t.Context(),
		&etcdserverpb.PutRequest{Key: []byte("b"), Value: []byte(large)})
	must(t, err)
	at := m.put("c", "1")
	m.run("del a", "del b")
	b := m.open("--write")
	b.visit(fmt.Sprint("compare?prefix=&at=", at))
	b.click("Undo these changes")
	b.sees("dialog", "several transactions")
	b.choose("Put back 2 keys")
	b.sees("main .notice")
	m.holds("", "a=1 b="+large+" c=1")
}

// The dialog cannot know that the member's limit is lower.
func TestUndo_ReportsSeveralTransactions(t *testing.T) {
	m := startMember(t, "one", "--max-txn-ops=1")
	m.run("put a 1", "put b 1")
	b := m.open("--write")
	b.visit("compare?prefix=&at=1")
	b.click("Undo these changes")
	b.choose("Put back 2 keys")
	b.sees("[role=status]", "Put back 2 keys in 2 transactions")
}

func TestUndo_LinksToAComparisonWithinItsCluster(t *testing.T) {
	production, staging := startMember(t, "production"), startMember(t, "staging")
	production.run(staging.printed("token create --client alice")+" --context staging", "put k 1")
	b := production.open("--write --compare staging")
	b.visit("compare?prefix=&at=1&cluster=other")
	b.sees("main", "1 key differs")
	b.lacks("button", "Undo")

	b.visit("compare?prefix=&at=1&cluster=same")
	b.click("Undo these changes")
	b.choose("Put back 1 key")
	b.click("compare with revision 2")
	b.sees("button", "Undo these changes")
	b.until(`document.querySelector("select").value === "same"`)
}

func TestUndo_ObeysPermissionsAndCompaction(t *testing.T) {
	m, laptop := startMember(t, "one"), newMachine(t)
	m.run("role add app", "role grant-permission app readwrite /app/ --prefix", "role grant-permission app read /db/ --prefix",
		"user add alice --no-password", "user grant-role alice app",
		"user add root --no-password", "user grant-role root root", "auth enable")
	laptop.run(m.printed("token create --client alice") + " --context alice")
	m.run("put /app/<img/src=x> 1", "put /db/a 1")
	b := laptop.open("--write --context alice")
	b.visit("compare?prefix=/db/&at=1")
	b.click("Undo these changes")
	b.choose("Put back 1 key")
	b.sees("[role=alert]", "nothing was written", "permission denied")

	b.visit("compare?prefix=/app/&at=1")
	b.click("Undo these changes")
	b.sees("dialog", "in cluster alice", "/app/<img/src=x>")
	b.choose("Put back 1 key")
	b.click("compare with revision 3")
	b.click("Undo these changes")
	b.sees("dialog")
	m.run("compaction 4")
	b.choose("Put back 1 key")
	b.sees("[role=alert]", "nothing was written", "compacted")
	m.holds("/", "/db/a=1")
}
