// SPDX-License-Identifier: Apache-2.0

// Package proxy serves etcd's v3 API for one user of the cluster, over one
// connection to a member.
//
//	programs ── gRPC, plaintext ── Proxy ── one connection ── member
//
// Messages pass as bytes, in both directions, with their metadata, deadlines,
// trailers and status details. Flow control holds from end to end: the proxy
// reads the next message of a stream when it has sent the last one.
//
// Watches are shared: programs that watch the same range cause one watch of the
// member (watch_hub.go). Keep-alives of leases are gathered (lease.go). Serializable
// reads that programs repeat are served from copies (read_cache.go). JSON requests
// become gRPC calls (json.go). What clients make the proxy hold counts against a [Budget].
//
// The invariant: the proxy returns nothing that a member would not, or has not done in
// the last seconds if any state is good enough. It retries reads and lease renewals,
// but never a write, whose first attempt may have been applied.
//
// Neighbours: package agent finds out who is calling, chooses the member, and
// keeps a Proxy for each user of the cluster.
package proxy
