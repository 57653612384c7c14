// SPDX-License-Identifier: Apache-2.0

// Package life runs one installation of cleat for a long time, with all its features enabled:
//
//	kube-controller-manager ─► kube-apiserver ─┐
//	writers, lock holders, watchers ───────────┤                  ┌─► encrypted continuous backup
//	the same, behind an agent ─────────────────┼─► three members ─┤
//	clients that must be refused ──────────────┤                  └─► follow ─► second site ◄─ watcher
//	Prometheus with the shipped rules ─────────┘
//
// The test is the administrator. It draws events from a seed, runs the manual's commands for each,
// waits until everything is healthy again, and observes the healthy cluster for a while.
// docs/internals/life.md has the events and the rules. Run it with
//
//	make life FOR=30m SEED=1
//
// TestBreaks is a short test with the same parts. In it, kube-apiserver and the clients of package
// witness run through each kind of restore, recovery and take-over.
//
// All programs are real processes on loopback addresses of their own, so the test needs no root,
// and several lives can run at once. The seed fixes the events and their victims, not the timing.
//
// The files without a build tag have the rules that need no process, and tests which show that
// each can fail.
package life
