// SPDX-License-Identifier: Apache-2.0

// Package admission keeps one client from taking the memory or the CPU time of the
// others. A [Controller] decides whether a request starts now, waits or is refused.
//
// The invariant: memory is reserved in the name of a [Caller], whose [Peer] belongs to
// one [Conn]. Closing that connection releases whatever gRPC did not return.
//
// Neighbours: listener and gateway create the peers and connections; api identifies the
// callers and reserves memory; wire encodes the responses that release it.
//
// # Reads
//
//	request ── listener quota ── small? ── read ───────────────────── response
//	              │ full: refused   │ no                              │ small
//	              ▼                 ▼                                 ▼ quota
//	     "too many requests"   wait for a slot ── read, block by block ── response
//	                                            │ acquires from          │ releases
//	                                            ▼ the large quota ◄──────┘ when sent
//
// A read is small until it has read smallBytes or smallSteps × 256 keys. Small
// reads never wait. Up to unmeteredBytes they reserve nothing; beyond that they
// reserve from the small quota, and stop being small while others wait for a
// slot.
//
// A large read needs a slot. There are few of them, so that large reads take at
// most half of the CPUs. If none is free, the read discards what it has
// read and starts again when it has a slot: a waiting request holds no memory.
//
// A slot is also held while the response is sent, for at most twice as long as
// reading it took. A fast client's response uses the CPU until it is sent;
// a slow client's does not.
//
// A read with a slot that finds no free memory waits for responses that are being
// sent, and for nothing else. All slots together cannot need more than the
// quota, so there is no deadlock.
//
// Memory is released when gRPC has written the last byte to the connection, or
// when the connection is closed. If a client reads nothing of its responses while
// others wait for memory, its connection is closed after largeReadTimeout.
package admission
