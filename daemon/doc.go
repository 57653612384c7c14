// SPDX-License-Identifier: Apache-2.0

// Package daemon assembles one member or agent from its parts, and runs it.
//
//	Daemon                 Open, Run, Close; starts a role, and another after a restart
//	  process              what outlives a restart: settings, data directory, listeners
//	  member or agentRole  one run, from start to shutdown
//
// Read [Open] and member.start first: they list the steps of a start, each with the
// reason for its place. A stop takes them in reverse order. This package only connects
// parts. Those with state of their own are below daemon/internal:
//
//	datadir      the data directory; what is kept, moved aside or deleted
//	live         the settings that a reload replaces
//	listen       sockets and advertised addresses
//	join         how this machine gets into a cluster
//	membership   how a cluster admits, registers and removes members
//	incarnation  a member that runs twice, or on outdated data
//	splitbrain   a second cluster where this one is expected
//	disk         the disk reserve and the storage quota
//	backups      snapshots and scheduled backups
//	corruption   the periodic comparison of the members' data
//	compaction   automatic history compaction
//	systemd      readiness, status, the watchdog and the journal
//
// Rules about keys, leases or certificates belong to kv, lease and pki. Package
// daemon/settings reads the settings, and daemon/command is the command line of cleatd,
// the only package that imports this one.
package daemon
