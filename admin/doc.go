// SPDX-License-Identifier: Apache-2.0

// Package admin is the protocol of the admin API, for what etcd's API does not cover:
// certificates, tokens, status, recovery. It also has the calls between members that
// are not part of raft. It contains the .proto files, the code generated from them, and
// the rules for reading a status on which cleatd and cleatctl must agree.
// [AdminClient] connects to the Unix socket, [HistoryClient], [BrowseClient],
// [ActivityClient], [AccessClient] and the method Status also to a client listener,
// [EntryClient] and [PeerClient] to a peer listener.
//
// An older or a newer member must understand every message: fields may be added, but
// never renumbered or given another meaning.
//
// Package daemon/adminserver implements the services, except History, Browse, Activity and Access,
// which are in api; ctl calls them.
package admin

//go:generate ./generate.sh
