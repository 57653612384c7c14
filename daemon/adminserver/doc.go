// SPDX-License-Identifier: Apache-2.0

// Package adminserver implements the gRPC services of package admin. It translates between
// the protocol and the packages that do the work.
//
//   - [Server] is the admin API: certificates, tokens, status.
//   - [JoinServer] admits machines to the cluster. [DialMember] and
//     [RequestAdmission] are the client side.
//
// Only root may call a Server. It is therefore registered only on the Unix socket,
// where the kernel identifies the caller, and package api checks the caller first. A
// JoinServer is open to everybody, but does nothing without a valid token.
//
// Package daemon creates the servers. Package pki issues certificates and admits
// members; the status comes from raft, the store and the daemon.
package adminserver
