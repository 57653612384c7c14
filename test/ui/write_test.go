// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"fmt"
	"net/url"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestKey_EditConflictAndRestore(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "first")
	m.run(fmt.Sprint("compaction ", m.put("other", "")))
	b := m.open("--write")
	b.visit("keys?key=k")
	b.click("Edit")
	b.enter(".editor", "mine")

	b.visit("overview")
	b.choose("Keep editing")
	b.until(`location.hash === "#keys?key=k" && document.querySelector(".editor").value === "mine"`)

	m.put("k", "theirs")
	b.click("Save")
	b.sees("dialog", "Overwrite k in cluster ", "Not saved", "- first", "+ theirs")
	b.choose("Keep editing")
	b.sees("main", "Not saved", "- first", "+ theirs")
	m.holds("k", "k=theirs")
	b.click("Save")
	b.sees("dialog", "+ theirs")
	m.put("k", "unseen")
	b.choose("Overwrite that change")
	b.sees("dialog", "+ unseen")
	m.holds("k", "k=unseen")
	b.choose("Overwrite that change")
	b.sees("[role=status]", "Saved")
	m.holds("k", "k=mine")

	b.sees("tbody tr:nth-child(4)")
	b.click("Changes")
	b.sees("pre", "- unseen", "+ mine")
	b.sees("p", "version 4")
	b.click("Delete")
	b.choose("Delete key")
	b.sees("[role=status]", "Done")
	b.sees("td", "deleted")
	m.holds("k", "")
	b.until(`!document.querySelector("tbody tr:last-child button").click()`) // from before the compaction
	b.choose("Restore")
	b.sees("[role=status]", "Done")
	b.sees("pre", "first")
	m.holds("k", "k=first")
}

func TestKey_EditKeepsBytesAndLease(t *testing.T) {
	m := startMember(t, "one")
	lease, err := m.client.Grant(t.Context(), 600)
	must(t, err)
	const value = "\na\r\n\xff\\x41"
	m.put("k\xff", value, clientv3.WithLease(lease.ID))
	b := m.open("--write")
	b.visit("keys?key=" + url.QueryEscape(`k\xff`))
	b.click("Edit")
	b.extend("!")
	b.click("Save")
	b.sees("[role=status]", "Saved")
	m.holds("k", "k\xff="+value+"!")

	_, err = m.client.Revoke(t.Context(), lease.ID)
	must(t, err)
	b.sees("td .badge")
	b.sees("main", "cannot be restored")
	b.lacks("button", "Restore")
}

func TestKey_IsNotRestoredWhileItHasALease(t *testing.T) {
	m := startMember(t, "one")
	lease, err := m.client.Grant(t.Context(), 600)
	must(t, err)
	m.run("put k first", "put k second")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.click("Restore this version")
	m.put("k", "held", clientv3.WithLease(lease.ID))
	b.choose("Restore")
	b.sees("[role=alert]", "has or had a lease")
	b.sees("main", "cannot be restored")
	b.lacks("button", "Restore")
	m.holds("k", "k=held")

	b.sees("pre", "held")
	b.click("Delete")
	b.sees("dialog", "cannot be restored")
}

func TestEdit_AppliesWhatWasReviewed(t *testing.T) {
	m := startMember(t, "one")
	m.run("put /a 1", "put /b 1", "put /c 1")
	b := m.open("--write")
	b.visit("edit?prefix=/")
	b.enter(".editor", "keys:\n  a: 1\n  a: 2\n")
	b.click("Review changes")
	b.sees("[role=alert]", "text:3")

	b.enter(".editor", "keys:\n  a: no\n  c: 1\n")
	b.click("Review changes")
	b.sees("main", "2 keys differ", "1 key will be deleted")
	m.put("/c", "theirs")
	m.run(fmt.Sprint("compaction ", m.put("/d", "theirs")))
	b.click("Apply")
	b.sees("[role=status]", "Wrote 2 keys")
	m.holds("/", "/a=no /c=theirs /d=theirs")

	b.enter(".editor", "keys:\n  a: mine\n")
	b.click("Review changes")
	b.sees("button", "Apply")
	m.put("/d", "again")
	b.click("Apply")
	b.sees("[role=alert]", "nothing was written", "/d")
	m.holds("/", "/a=no /c=theirs /d=again")
}

func TestEditAndCompare_RefuseAnAmbiguousPrefix(t *testing.T) {
	m := startMember(t, "one")
	m.run("put /app/host 1", "put /app-admin/password 1", "put /db/host 1", "put /flag 1", "put /web1 1")
	b := m.open("--write")
	for _, page := range []string{"edit?prefix=/app", "compare?prefix=/app&at=1", "compare?prefix=/app/&otherPrefix=/db"} {
		b.visit(page)
		b.sees("[role=alert]", "is ambiguous")
	}
	for _, prefix := range []string{"/db", "/empty", "/flag"} {
		b.visit("edit?prefix=" + prefix)
		b.enter(".editor", "keys:\n  host: 2\n")
		b.click("Review changes")
		b.sees("[role=alert]", "is ambiguous", prefix+"host")
		b.visit("overview")
		b.choose("Discard")
	}
	b.visit("edit?prefix=/web")
	b.enter(".editor", "keys:\n  1: 1\n  2: 2\n")
	b.click("Review changes")
	b.click("Apply")
	b.sees("[role=status]", "Wrote 1 key")
	m.holds("/web", "/web1=1 /web2=2")
}

func TestTab_NeverWritesToAnotherClusterOnTheSamePort(t *testing.T) {
	staging, production := startMember(t, "staging"), startMember(t, "production")
	first := staging.start("ui --no-browser --write")
	address := first.Await(t, `(http://127.0.0.1:(\d+)\S+)\n`, 1)
	b := openBrowser(t, address[1])
	b.visit("keys?key=k")
	b.click("Create")
	b.enter(".editor", "for staging")
	first.Stop()

	second := production.start("ui --no-browser --write --port "+address[2]).Await(t, `(http://\S+)\n`, 1)[1]
	oldTab := b.session
	b.session = ""
	target := b.call("Target.createTarget", object{"url": second})["targetId"]
	b.session = b.call("Target.attachToTarget", object{"targetId": target, "flatten": true})["sessionId"].(string)
	b.sees("header", production.dir)

	b.session = oldTab
	b.sees("header", staging.dir)
	b.click("Save")
	b.lacks("main", "Saving…")
	production.holds("k", "")
}

func TestKey_OverwriteDoesNotOutliveTheLease(t *testing.T) {
	m := startMember(t, "one")
	lease, err := m.client.Grant(t.Context(), 600)
	must(t, err)
	m.put("lock/1", "holder", clientv3.WithLease(lease.ID))
	b := m.open("--write")
	b.visit("keys?key=lock/1")
	b.click("Edit")
	b.enter(".editor", "mine")
	_, err = m.client.Revoke(t.Context(), lease.ID)
	must(t, err)
	b.click("Save")
	b.sees("[role=alert]", "was on a lease and is gone")
	b.lacks("button", "Overwrite")
	m.holds("lock/", "")
}

func TestEdit_WritesAllOrNothingUnderLowerLimits(t *testing.T) {
	m := startMember(t, "one", "--max-txn-ops=2")
	b := m.open("--write")
	b.visit("edit?prefix=/")
	b.enter(".editor", "keys:\n  a: 1\n  b: 1\n  c: 1\n  d: 1\n")
	b.click("Review changes")
	b.sees("main", "in one transaction")
	m.put("/d", "theirs")
	b.click("Apply")
	b.sees("[role=alert]")
	m.holds("/", "/d=theirs")
}

func TestEdit_ReviewShowsTheConflictingValue(t *testing.T) {
	m := startMember(t, "one")
	m.put("/a", "first")
	b := m.open("--write")
	b.resize(390, 700)
	b.visit("edit?prefix=/")
	b.enter(".editor", "keys:\n  a: mine\n")
	b.click("Review changes")
	b.sees("button", "Apply")
	m.run("put /a theirs", "put /b theirs")
	b.click("Apply")
	b.sees("[role=alert]", "nothing was written")
	review := b.locate("Review changes")
	for range 2 { // a second tap must not reach the button that the first has brought up
		b.tap(review)
		b.sees("pre", "- theirs", "+ mine")
	}
	m.holds("/", "/a=theirs /b=theirs")
	b.click("Overwrite their changes")
	b.sees("[role=status]", "Wrote 1 key")
	m.holds("/", "/a=mine /b=theirs")
}

func TestKey_CannotBeLeftDuringASave(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "first")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.click("Edit")
	b.enter(".editor", "second")
	m.member.Signal(t, syscall.SIGSTOP)
	b.click("Save")
	b.click("Cancel")
	b.visit("overview")
	b.sees("[inert]", "Saving…")
	m.member.Signal(t, syscall.SIGCONT)
	b.sees("[role=status]", "Saved")
	m.holds("k", "k=second")
}

func TestKey_ClickSurvivesAnUpdate(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "first")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.sees("button", "Edit")
	edit := b.locate("Edit")
	b.mouse("mousePressed", edit)
	m.put("k", "second")
	b.until(`document.querySelector("pre").textContent === "second" || document.querySelector(".stale pre")`)
	b.mouse("mouseReleased", edit)
	b.sees(".editor")
}

func TestKey_FailedRestoreIsShownInTheWindow(t *testing.T) {
	m := startMember(t, "one")
	for i := range 30 {
		m.put("k", fmt.Sprint(i))
	}
	b := m.open("--write")
	b.visit("keys?key=k")
	b.sees("main", "version 30", "Restore this version")
	b.until(`!document.querySelector("tbody tr:last-child button").focus()`)
	b.press("Enter")
	b.sees("dialog")
	m.put("k", "theirs")
	b.choose("Restore")
	b.sees("[role=alert]", "nothing was written")
	b.until(`document.querySelector("[role=alert]:not(:empty)").getBoundingClientRect().top >= document.querySelector("header").offsetHeight - 1`)
}

func TestKey_UpdateKeepsTheFocusOnItsVersion(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "good")
	m.put("k", "bad")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.until(`!document.querySelector("tbody tr:last-child button").focus()`)
	m.put("k", "worse")
	b.sees("tbody tr:nth-child(3)")
	b.press("Enter")
	b.choose("Restore")
	b.sees("[role=status]", "Done")
	m.holds("k", "k=good")
}

func TestKey_EditAfterASaveStartsFromTheSavedValue(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "first")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.click("Edit")
	b.enter(".editor", "second")
	b.click("Save")
	b.sees("[role=status]", "Saved")
	b.click("Edit")
	b.sees(".editor", "second")
}

// A stopped process stands for an ssh tunnel that hangs.
func TestKey_TextCanBeCopiedWhileASaveHangs(t *testing.T) {
	ui := startMember(t, "one").start("ui --no-browser --write --command-timeout 10s")
	b := openBrowser(t, ui.Await(t, `(http://\S+)\n`, 1)[1])
	b.visit("keys?key=k")
	b.click("Create")
	b.enter(".editor", "mine")
	ui.Signal(t, syscall.SIGSTOP)
	defer ui.Signal(t, syscall.SIGCONT)
	b.click("Save")
	b.sees("[role=alert]", "may or may not")
	b.until(`!document.querySelector(".editor").closest("[inert]")`)
}

func TestEdit_OverwriteDoesNotOutliveTheLease(t *testing.T) {
	m := startMember(t, "one")
	lease, err := m.client.Grant(t.Context(), 600)
	must(t, err)
	m.put("lock/1", "holder", clientv3.WithLease(lease.ID))
	b := m.open("--write")
	b.visit("edit?prefix=lock/")
	b.enter(".editor", "keys:\n  1: mine\n")
	_, err = m.client.Revoke(t.Context(), lease.ID)
	must(t, err)
	b.click("Review changes")
	b.sees("[role=alert]", "was on a lease")
}

func TestKey_EditDoesNotOutliveTheLease(t *testing.T) {
	m := startMember(t, "one")
	lease, err := m.client.Grant(t.Context(), 600)
	must(t, err)
	m.put("k", "holder", clientv3.WithLease(lease.ID))
	b := m.open("--write")
	b.visit("keys?key=k")
	b.until(`!getSelection().selectAllChildren(document.querySelector("pre"))`) // which suspends the updates
	_, err = m.client.Revoke(t.Context(), lease.ID)
	must(t, err)
	b.click("Edit")
	b.enter(".editor", "mine")
	b.click("Save")
	b.sees(".notice", "aved")
	m.holds("k", "")
}
