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
// A member assembles these types, each of which gets its dependencies from it:
//
//	storage         the store and the state machine
//	certificates    the CA, and the certificates of the client port
//	consensus       the raft node and its transport
//	services        membership, leases, disk space, backups and the corruption checks
//	administration  the admin API and the status
//	peerServer      the calls of other members
//	frontend        the servers for clients
//	reloader        changed settings
//
// This package connects parts and orders their steps. The parts are the packages below it, and
// DESIGN.md lists them. These decide what becomes of a data directory:
//
//	process  hands it to a new member or agent after a join or a login; also [Join]
//	restore  a backup or a survivor becomes a new cluster; also [Restore] and [Recover]
//	repair   a corrupt member has itself replaced
//	waiting  a machine without a cluster founds one on request, or joins one
//
// None of them calls this package. They ask the process for a restart or a stop, and [Daemon.Run]
// carries it out.
//
// Rules about keys, leases or certificates belong to kv, lease and pki. Package
// daemon/settings reads the settings, and daemon/command is the command line of cleatd.
package daemon
