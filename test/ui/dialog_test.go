// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"cmp"
	"fmt"
	"testing"
)

func TestDialog_NamesTheClusterAndObeysTheKeyboard(t *testing.T) {
	m := startMember(t, "one")
	m.put("/shop/motd", "first")
	list, err := m.client.MemberList(t.Context())
	must(t, err)
	cluster := fmt.Sprintf("cluster %x", list.Header.ClusterId)
	b := m.open("--write")
	b.sees("header", cluster)
	b.visit("keys?key=/shop/motd")
	b.until(`!document.querySelector("h2.key ~ button:last-child").focus()`)
	for _, refusal := range []string{"Enter", "Escape"} {
		b.press("Enter")
		b.sees("[role=alertdialog]:modal #question", "Delete /shop/motd from "+cluster+"?")
		b.sees("dialog dl", "Membersone")
		m.put("/shop/motd", refusal)
		b.sees("pre", refusal) // the update has replaced the button that opened the dialog
		b.press(refusal)
		b.until(`!document.querySelector("dialog") && document.activeElement.textContent === "Delete"`)
		m.holds("/", "/shop/motd="+refusal)
	}
	b.press("Enter Tab Enter")
	b.sees("[role=status]", "Done")
	m.holds("/", "")
}

func TestDialog_DeletesOnlyTheVersionThatWasShown(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "first")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.click("Delete")
	m.put("k", "theirs")
	b.sees("pre", "theirs")
	b.choose("Delete key")
	b.sees("[role=alert]", `nothing was written: somebody else has changed "k" in the meantime`)
	m.holds("k", "k=theirs")
}

func TestDialog_IsRefusedWhenTheAddressChanges(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "first")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.click("Delete")
	b.sees("dialog")
	b.visit("edit?prefix=")
	b.until(`!document.querySelector("dialog")`)
	m.holds("k", "k=first")

	b.extend("# mine")
	b.visit("locks")
	b.visit("leases")
	b.choose("Discard")
	b.sees("main", "No leases")
	b.until(`location.hash === "#leases"`)
}

func TestDialog_IsNotAnsweredByASecondTap(t *testing.T) {
	m := startMember(t, "one")
	b := m.open("--write")
	b.resize(390, 700)
	b.sees("header", "cluster ")
	for key, c := range map[string]struct{ typed, theirs, opener, verb, want string }{
		"conflict": {`{"a":2}`, `{"a":3}`, "Save", "Overwrite that change", `conflict={"a":2}`},
		"invalid":  {`{"a"`, "", "Save", "Save anyway", `invalid={"a"`},
		"delete":   {"", "", "Delete", "Delete key", ""},
	} {
		m.put(key, `{"a":1}`)
		b.visit("keys?key=" + key)
		// The header and the tree are above the buttons, and would move them away from a tap.
		b.sees("[role=treeitem][aria-selected=true]", key)
		if c.typed != "" {
			b.click("Edit")
			b.enter(".editor", c.typed)
		}
		if c.theirs != "" {
			m.put(key, c.theirs)
		}
		tapTwice := func(p point) {
			t.Helper()
			b.tap(p)
			b.sees("dialog:modal", c.verb)
			b.tap(p)
			if b.evaluate(`!document.querySelector("dialog:modal")`) == true {
				t.Fatalf("%s: the second tap has answered the dialog", key)
			}
			m.holds(key, key+"="+cmp.Or(c.theirs, `{"a":1}`))
		}
		tapTwice(b.locate(c.opener))

		// In the worst case, the first tap is just where the dialog will have its button.
		b.press("Escape")
		b.until(`!document.querySelector("dialog, [aria-busy]")`)
		b.tap(point{1, 1})
		b.click(c.opener)
		worst := b.locate(c.verb)
		b.press("Escape")
		b.until(`!document.querySelector("dialog, [aria-busy]")`)
		b.until(`[...document.querySelectorAll("main button")].some(e => e.textContent === %s &&
			Object.assign(e.style, {position: "fixed", inset: 0, zIndex: 1000}))`, c.opener)
		tapTwice(worst)

		b.tap(b.locate(c.verb))
		b.sees(".notice.ok", "at revision")
		m.holds(key, c.want)
	}
}
