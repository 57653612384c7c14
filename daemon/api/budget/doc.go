// SPDX-License-Identifier: Apache-2.0

// Package budget lends the memory of a member or an agent to pools, and shares each pool
// between users and their connections. In 32nds of the memory:
//
//	least  most
//	  1     14   Sessions   what clients keep open: connections, streams, watchers, leases
//	  2      8   Requests   calls, from their headers until their last frame is written
//	  2      6   Responses  large responses, from reading them until they are sent
//	  1      4   Events     what watchers have yet to receive
//	  0     16   Oversize   one response or revision that is too large for its pool
//	        22   all pools together
//	         4   caches
//	         6   the program, raft's buffers, and room for the garbage collector
//
// # Between pools
//
// A pool keeps what it uses and a quarter more, but at least its minimum. What no pool keeps
// is idle, and any pool may grow into it, up to its maximum. Sessions have the highest maximum,
// because they would be refused, whereas large requests, responses and events can wait.
//
// # Within a pool
//
// A reservation must leave a part of its pool free, and that part grows with its [Rank] and
// with what its user and its connection hold. So nobody can fill a pool, those who hold little
// find room, and more connections gain a user little. The quarter that a pool keeps protects
// that room from the other pools.
//
// # Waiting
//
// A [Claim] waits for responses, events or the oversize pool, while its call holds memory of
// sessions and requests. That cannot deadlock. Nobody waits for a pool while holding a part of
// it, so these three pools drain as clients read, or as [Budget.CloseStalled] closes those that
// do not. A claim for responses or events is granted at the latest when its pool is empty, even
// if sessions have shrunk the pool below the claim's size. Only that one claim then exceeds the pool,
// by at most a sixteenth of the memory, which is less than the other pools leave free. An
// oversize claim needs idle memory, which may never come, so it is refused after a time.
// While it is held, the other pools can hardly grow, and may refuse connections, watchers and calls.
//
// The invariant: every byte belongs to an [Account], and closing a connection's account
// returns all its bytes. gRPC does not report the buffers that it drops.
//
// Neighbours: package admission and the agent's proxy estimate the bytes; a [Call] reserves
// those of arriving requests.
//
// The files inflow_*.go count what gRPC buffers before a handler sees it.
//
// # What no pool counts
//
// Much of this at once can exceed the memory:
//
//   - Read buffers, the small responses of writes, and the leases that other members grant count
//     only once they exist, so a pool can exceed its maximum by them.
//   - A connection's write buffer counts only during large writes, which are never refused.
//   - Unsent small responses take up to 24 KiB in a watch stream, and 80 KiB in any other.
//   - A RangeStream, and a revision at an agent, count with at most a fixed size.
//   - The store keeps 4 MiB of events for the watchers of ranges, and takes 16 MiB for each HashKV.
//   - The first snapshot in flight is free, and the others count as those of a store below 32 GiB.
package budget
