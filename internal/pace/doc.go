// SPDX-License-Identifier: Apache-2.0

// Package pace throttles bulk work while it harms a member's other work: a [Pacer] protects
// the writes of clients, and a [Window] the heartbeats of a leader.
//
// The invariant: both only delay the work and leave it a minimum share, so it finishes on an
// overloaded member or link too.
//
// # Pacer
//
// While a checkpoint or a backup slows down writes, it pauses for three fifths of the time.
// Otherwise it runs at full speed. Only writes that finish count. So a checkpoint does not
// pause if the quorum depends on its receiver: nothing is committed until it has arrived.
//
// # Window
//
// TCP fills the queue in front of the slowest link, and heartbeats wait in the same queue,
// whichever member they are for. If it is deeper than the election timeout, a transfer deposes
// its own sender. So a transfer proceeds in rounds. Each begins with a probe, a heartbeat to
// the receiver, and spreads one window of bytes over a round trip. The next begins when
// that probe has returned:
//
//	probe 1, window 1 │ probe 2, window 2 │ probe 3, window 3
//	                    └ waits behind window 1, and so decides the size of window 3
//
// The target for a probe is the base, which is the shortest round trip seen, plus a fifth of
// the election timeout. A window of n bytes whose probe took r is followed by one of
// n × target / r. A round trip grows at most in proportion to the bytes in flight, so that
// size does not overshoot the target. It is also above what the link holds without a queue,
// so the link stays busy. A probe that meets no queue makes the window grow until the source
// or TCP is the limit, and then nothing waits here. Shortly after a queue was seen, the window
// grows only by a quarter in each round, because a probe can miss the queue.
//
// A probe that is an election timeout late is not awaited. That gives the minimum rate:
// 8 KiB for each timeout and round trip.
//
// Other traffic may keep the queue above the target, and would get the whole link. So a queue
// that outlasts the smallest windows for four timeouts becomes part of the base. The windows
// of one leader share an [Uplink], so that none takes the queue of another for such traffic
// and adds its own on top. That queue may also be on another member's own link. So while a
// window is starved, the others shorten their queues until it is clear whose the delay is.
//
// # Local networks
//
// A probe is also late if either member's CPU is busy, and the window would then stay at its
// minimum for nothing. TCP's own round trips do not have that noise. So a transfer is not
// throttled while they show a short [Path] whose queue is below half of the target. On a short
// path they show a new queue before TCP has put much into it; on a long one that would be too late.
// So on a path with a round trip above 10 ms, a CPU that delays probes by hundreds of milliseconds
// can slow a transfer down to 16 KB a second.
//
// A TCP proxy nearby makes any link look like such a path. So once a heartbeat has outlasted the
// election timeout during an unthrottled transfer, the leader trusts no path until its transfers
// have rested for ten minutes. That first transfer may cost its leadership.
//
// Neighbours: raft measures the writes, and its transport sends the probes; raft and daemon's
// backups do the work.
package pace
