// SPDX-License-Identifier: Apache-2.0

// Package workload runs the clients of a simulated cluster, and checks each response
// when it arrives.
//
//	clients ── requests ──► cluster ── Applied ──► model: keys, leases, users
//	   ▲                       │                     │
//	   └─────── responses ─────┴────► check ◄────────┘
//
// The model is a second implementation of etcd's semantics. It executes the commands
// of the raft log, shares no code with the state machine, and never compacts. It
// keeps a point for each command, so that any past state can be read.
//
// The response to a write is compared with what the model made of its command. A read
// must match a point between its start and its response.
//
// A member serves a state before it reports it, so the model may be behind a response.
// A check that fails is therefore repeated until the model has the entries that members
// were applying at that time. Only then is it a violation.
//
// The seed selects the kinds of requests, the keys, the sizes and the rates (see
// profile). Some runs have authentication, or raise the alarm NOSPACE for a moment,
// so other clients of the cluster must be root and must retry.
//
// Tenants of agents make the same requests in their namespace (tenant.go). In a cluster
// with little space, [Workload.Fill] writes the bulk of the data.
//
// The model knows one history: a cluster that is restored from a backup, or that loses
// commands in a recovery, needs a new Workload from its first index on.
package workload
