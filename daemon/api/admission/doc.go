// SPDX-License-Identifier: Apache-2.0

// Package admission keeps one client from taking the memory or the CPU time of the
// others. A [Controller] decides whether a request starts now, waits or is refused. It
// estimates what each takes, and reserves that in the pools of package budget.
//
// The invariant: memory is reserved in the name of a [Caller], whose [Peer] belongs to
// one [Conn]. Closing that connection releases whatever gRPC did not return.
//
// Neighbours: listener and the JSON gateway create the peers and connections; api identifies the
// callers and reserves memory; budget counts arriving requests;
// wire encodes the responses that release memory.
//
// # Reads
//
//	request ── small? ── read ──────────────────────────────────── response
//	             │ no                                                 ▲
//	             └─ wait for a slot ── read and reserve, block by block
//	                      ▲                 │ no room
//	                      └─ wait for twice the memory so far
//
// A read is small until it has read smallBytes or smallSteps × 256 keys. Small
// reads never wait. Up to unmeteredBytes they reserve nothing until they are complete.
// Beyond that, they stop being small while others wait for a slot.
//
// A large read needs a slot. There are few of them, so that large reads take at
// most half of the CPUs. A read that has to wait discards what it has read, and starts
// again. Nobody waits for memory while holding a slot or memory, so there is no deadlock.
//
// A read that outgrows the pool of responses moves to the oversize pool, which has all idle
// memory and one holder at a time. Package budget explains why waiting for it cannot deadlock.
//
// A slot is also held while the response is sent, for at most twice as long as
// reading it took. A fast client's response uses the CPU until it is sent;
// a slow client's does not.
package admission
