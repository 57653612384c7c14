// SPDX-License-Identifier: Apache-2.0

// Package listener accepts the connections of clients, identifies their peers, and
// hands them to a gRPC or an HTTP server.
//
// The Unix socket is plaintext, and the kernel identifies the peer. The client port
// requires TLS with a client certificate. Both use grpc-go's own transport: serving
// gRPC through net/http takes several times the CPU time for a small request. Only
// clients that offer HTTP/1.1 too, such as reverse proxies, are served that way.
//
//	socket ── peer credentials ── preface ──┬── "PRI * HTTP/2.0…" ── GRPC
//	                                        └── anything else ────── HTTP
//	TLS ───── handshake ────────── ALPN ────┬── only h2 offered ──── GRPC
//	                                        └── anything else ────── HTTP
//
// The invariant: a [Group] identifies the peer before a server reads a request. The
// exception is [Metrics], which serves only health and metrics, without authentication.
// A trial's client port is plaintext like the socket, and its peers have no name. The
// address of listen-agent is plaintext too, and may be one of the client port's.
//
// Neighbours: api provides the services and handlers, and stops the parts in order;
// admission counts the connections.
package listener
