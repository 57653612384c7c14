// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"fmt"
	"net/url"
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
	b.enter("textarea", "mine")

	b.dismiss = true
	b.visit("overview")
	b.until(`location.hash === "#keys?key=k" && document.querySelector("textarea").value === "mine"`)
	b.dismiss = false

	m.put("k", "theirs")
	b.sees("pre", "theirs")
	b.click("Save")
	b.sees("main", "Not saved", "- first", "+ theirs")
	m.holds("k", "k=theirs")
	b.click("Overwrite that change")
	b.sees("[role=status]", "Saved")
	m.holds("k", "k=mine")

	b.sees("tbody tr:nth-child(3)")
	b.click("Changes")
	b.sees("pre", "- theirs", "+ mine")
	b.sees("p", "version 3")
	b.click("Delete")
	b.sees("td", "deleted")
	m.holds("k", "")
	b.until(`!document.querySelector("tbody tr:last-child button").click()`) // from before the compaction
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
	b.until(`document.querySelector("textarea").value += "!"`)
	b.click("Save")
	b.sees("[role=status]", "Saved")
	m.holds("k", "k\xff="+value+"!")

	_, err = m.client.Revoke(t.Context(), lease.ID)
	must(t, err)
	b.sees("td .badge")
	b.click("Restore this version")
	b.sees("[role=alert]", "lease not found")
	m.holds("k", "")
}

func TestEdit_AppliesWhatWasReviewed(t *testing.T) {
	m := startMember(t, "one")
	m.run("put /a 1", "put /b 1", "put /c 1")
	b := m.open("--write")
	b.visit("edit?prefix=/")
	b.enter("textarea", "keys:\n  a: 1\n  a: 2\n")
	b.click("Review changes")
	b.sees("[role=alert]", "text:3")

	b.enter("textarea", "keys:\n  a: no\n  c: 1\n")
	b.click("Review changes")
	b.sees("main", "2 keys differ", "1 key will be deleted")
	m.put("/c", "theirs")
	m.run(fmt.Sprint("compaction ", m.put("/d", "theirs")))
	b.click("Apply")
	b.sees("[role=status]", "Wrote 2 keys")
	m.holds("/", "/a=no /c=theirs /d=theirs")

	b.enter("textarea", "keys:\n  a: mine\n")
	b.click("Review changes")
	m.put("/d", "again")
	b.click("Apply")
	b.sees("[role=alert]", "nothing was written", "/d")
	m.holds("/", "/a=no /c=theirs /d=again")
}
