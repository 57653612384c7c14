// SPDX-License-Identifier: Apache-2.0

// Package daemon assembles one member or agent from its parts, and runs it.
//
//	Daemon                 Open, Run, Close; starts a role, and another after a restart
//	  process              what outlives a restart: settings, data directory, listeners
//	  member or agentRole  one run, from start to shutdown
//
// Read [Open] and member.start first: they list the steps of a start, each with the
// reason for its place. A stop takes them in reverse order. Package lifecycle has the states
// in which a member or an agent can be. This package only connects parts and orders their
// steps. Parts with data of their own are below daemon/internal; DESIGN.md lists them.
//
// Rules about keys, leases or certificates belong to kv, lease and pki. Package
// daemon/settings reads the settings, and daemon/command is the command line of cleatd,
// the only package that imports this one.
//
// This is an implementation package. The supported Go API is client, cleattest
// and the protocols.
package daemon
