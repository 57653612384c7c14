// SPDX-License-Identifier: Apache-2.0

// Package transport carries the messages of hashicorp/raft (hraft) between members. It
// is hraft's network transport, with these differences:
//
//   - hraft sees a member's id as its address. It compares addresses to find
//     out whether it has voted for a candidate already, so two members that
//     exchange their addresses during a term could both get its vote.
//   - A message does not contain a commit index above its last entry. hraft
//     reads the index after it has chosen the entries, and the receiver would
//     commit whatever else is in its log.
//   - Nor does it contain one above the last entry that this member has fsynced
//     (storage/log_unsynced.go).
//   - Entries for an unreachable member wait until a heartbeat arrives there.
//     hraft's backoff would leave a member that was away for 30 s without
//     entries for 10 s more.
//   - Heartbeats go through hraft's main loop. On its fast path a heartbeat
//     that is delayed between two checks can set the term back after an
//     election, and committed entries of that term could be lost. While the main
//     loop is busy, the transport responds to them (heartbeat.go).
//   - A heartbeat fails at a member of a later term. hraft learns terms only from
//     replication, which may be stuck in a checkpoint, and would keep leading.
//   - Followers get the commit index without waiting for the next entries
//     (commit_broadcast.go).
//   - Entries have their own streams and encoding (append_entries.go).
//   - A transfer that makes progress does not time out (progress.go).
//   - Checkpoints and the entries of a catch-up are throttled while they delay heartbeats (throttle.go).
//   - Entries wait while too many are not applied yet (backpressure.go).
//   - The leader knows which members lag (lag.go).
//   - A follower votes for another candidate as soon as its leader was silent
//     for the election timeout (acceptVoteRequest).
//   - A message that fails because its stream was broken is sent again
//     (streams.go).
//   - A checkpoint is sent before the message to install it
//     (checkpoint.go).
//   - Messages are matched against the snapshot, too (snapshot_match.go).
//   - A message that contradicts the applied entries stops the member (divergence.go).
//   - Nothing is sent while a log write hangs ([Transport.Mute]).
//   - A deposed leader sends nothing once it knows a later term (checkTerm).
//   - Votes wait until this member may take part in elections (awaitMayVote).
//
// The invariant: it delays, drops, repeats and shortens hraft's messages, which raft
// tolerates, and derives no commit index from its own records.
//
// Package raft creates it. Package storage has the log and the snapshot against which it
// checks incoming messages, and package peer implements the [Network].
package transport
