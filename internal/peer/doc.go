// SPDX-License-Identifier: Apache-2.0

// Package peer connects the members of a cluster. One port serves three
// protocols over TLS 1.3, selected by ALPN:
//
//	cleat-raft/1   a stream of raft messages              members
//	h2             gRPC: raft's calls, the Peer service   members
//	cleat-join/1   gRPC: the Entry service                joining machines
//
// A [Transport] accepts connections and dials the other members; it is raft's
// network. Members are identified by their certificate, never by their address.
//
// The invariant: a connection is closed before either of its certificates
// expires, and when its member is removed. The side that dialed replaces it long
// before, and closes it when no request is running on it (conn.go).
//
// Neighbours: pki verifies the certificates; raft sends through this package;
// daemon creates the transport, starts it and reports removed members.
package peer
