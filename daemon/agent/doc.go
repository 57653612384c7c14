// SPDX-License-Identifier: Apache-2.0

// Package agent serves etcd's API on a machine without a member. It holds the
// certificates, so that the machine's programs need none.
//
//	                  who is calling?
//	www-data ──┐    ┌─ rule ─► user "web" ── proxy ── TLS connection ──┐
//	root ──────┼─ socket                                               ├─ members
//	@cleat ────┘    └─ rule ─► user "ops" ── proxy ── TLS connection ──┘
//
// The invariant: a program acts as the user that the rules name for it, and as no
// other. Rules are for users and groups of the machine, which the kernel reports for
// each connection.
//
// Neighbours: daemon/agent/proxy forwards the requests of one user of the cluster, package
// client logs in and renews the certificates, and package daemon runs the agent in
// place of a member. A member uses only [Rules], and serves their callers itself.
package agent
