// SPDX-License-Identifier: Apache-2.0

// Package api serves clients: etcd's v3 services over gRPC, and the JSON
// gateway, health checks, version and metrics over HTTP.
//
// [Server] builds the parts of a request's path, and stops them in order (drain.go):
//
//	listener ─┬─────────────┬─ dispatcher ── service ── replica ── raft, state
//	          └── gateway ──┘  (rpc.go)   (services.go)
//
// Package listener accepts connections, and gateway.go turns JSON into gRPC calls. The
// dispatcher identifies the caller (caller.go), measures the request's size and nesting
// (internal/protofield), and asks package admission for the call's memory and its turn. A
// service applies etcd's checks (validate.go), and reads the state through the replica or
// submits a write (write.go), within its team's limits (limits.go). Package wire encodes the
// response, and one table translates errors (errors.go). The dispatcher then reports the call to the
// activity counters and the access log (meter.go). Package browse has the scans of ls, du and grep.
//
// The invariant: a request has the identity of its connection, which the listener has
// determined. No header can change who a client is, except for a token, which is
// verified. The metrics listener has no identities, and serves only health and metrics.
//
// Neighbours: raft orders writes, state applies them and serves reads, watch
// delivers events, lease counts the time of leases; daemon opens the listeners
// and calls [Server.ServeSocket], [Server.ServeTLS] and [Server.ServeMetrics].
package api
