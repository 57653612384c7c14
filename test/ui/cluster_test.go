// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"os"
	"testing"
)

// The socket leads to another cluster after a restore or a join, where the same revisions mean other values.
func TestWrites_NeverReachAnotherCluster(t *testing.T) {
	// Each function prepares a write, and returns the step that sends it.
	for name, prepare := range map[string]func(*browser) func(){
		"put": func(b *browser) func() {
			b.visit("keys?key=/k")
			b.click("Edit")
			b.enter(".editor", "mine")
			return func() { b.click("Save") }
		},
		"delete": func(b *browser) func() {
			b.visit("keys?key=/k")
			b.click("Delete")
			b.sees("dialog")
			return func() { b.choose("Delete key") }
		},
		"restore": func(b *browser) func() {
			b.visit("keys?key=/k")
			b.click("Restore this version")
			b.sees("dialog")
			return func() { b.choose("Restore") }
		},
		"apply": func(b *browser) func() {
			b.visit("edit?prefix=/")
			b.enter(".editor", "keys:\n  k: mine\n")
			b.click("Review changes")
			b.sees("button", "Apply")
			return func() { b.click("Apply") }
		},
	} {
		t.Run(name, func(t *testing.T) {
			first, second := startMember(t, "first"), startMember(t, "second")
			first.run("put /k old", "put /k shown")
			second.put("/k", "unseen")
			second.put("/k", "precious")
			b := first.open("--write")
			send := prepare(b)
			first.member.Stop()
			must(t, os.Rename(second.member.Socket(), first.member.Socket()))
			b.sees("header", "second")
			send()
			b.sees("main", "nothing was written", "now leads to cluster")
			second.holds("/", "/k=precious")
		})
	}
}
