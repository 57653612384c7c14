// SPDX-License-Identifier: Apache-2.0

// Package daemon assembles one member or agent from its parts, and runs it.
//
//	Daemon             Open, Run, Close; starts a role, and another after a restart
//	  process.Process  what outlives a restart: settings, data directory, listeners
//	  role             one run, from start to shutdown: member, agentRole or waitingRole
//
// Read [Open] and member.start first: they list the steps of a start, each with the
// reason for its place. A stop takes them in reverse order. Package lifecycle has the states
// in which a member or an agent can be.
//
// This package connects parts and orders their steps. The parts are below daemon/internal, and
// DESIGN.md lists them. These decide what becomes of a data directory:
//
//	handover        a join or a login replaces its member or agent; also [Join]
//	recovery        a survivor becomes a new cluster; also [Recover]
//	restore         a backup becomes a new cluster; [Restore]
//	repair/standin  a corrupt member that cannot run has itself replaced
//	waiting         a machine without a cluster founds one on request, or joins one
//
// None of them calls this package. They ask the process for a restart or a stop, and [Daemon.Run]
// carries it out.
//
// Rules about keys, leases or certificates belong to kv, lease and pki. Package
// daemon/settings reads the settings, and daemon/command is the command line of cleatd.
//
// This is an implementation package. The supported Go API is client, cleattest
// and the protocols.
package daemon
