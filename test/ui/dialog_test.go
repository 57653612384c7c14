// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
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
	b.sees("[role=alert]", "nothing was written")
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

// The dialog opens between the two clicks, and its button may then be under the pointer.
func TestDialog_IgnoresTheSecondHalfOfADoubleClick(t *testing.T) {
	m := startMember(t, "one")
	m.put("k", "first")
	b := m.open("--write")
	b.visit("keys?key=k")
	b.click("Delete")
	b.sees("dialog:modal")
	box := b.call("Runtime.evaluate", object{
		"returnByValue": true, "expression": `document.querySelector("dialog .danger").getBoundingClientRect().toJSON()`,
	})["result"].(object)["value"].(object)
	click := func(count int) {
		for _, kind := range []string{"mousePressed", "mouseReleased"} {
			b.call("Input.dispatchMouseEvent", object{
				"type": kind, "x": box["x"].(float64) + 5, "y": box["y"].(float64) + 5, "button": "left", "clickCount": count,
			})
		}
	}
	click(2)
	if b.call("Runtime.evaluate", object{"expression": `!document.querySelector("dialog:modal")`})["result"].(object)["value"] == true {
		t.Fatal("the double click has confirmed the dialog")
	}
	m.holds("k", "k=first")
	click(1)
	b.sees("[role=status]", "Done")
}
