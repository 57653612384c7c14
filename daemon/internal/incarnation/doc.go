// SPDX-License-Identifier: Apache-2.0

// Package incarnation stops a member that runs twice, or on outdated data.
//
// Data directories are copied, and machines are restored from old snapshots. Then
// two processes act as one member, or one has forgotten votes and entries that the
// others count on. Either way, acknowledged writes can be lost.
//
// An incarnation is one start of a member, until it stops. Every second, members
// exchange what they know of each other's incarnations ([Exchange]):
//
//	A                                                       B
//	│  I am 7f, started at entry 95, now at entry 120       │
//	├──────────────────────────────────────────────────────►│ remembers it
//	│  of A I know 3c, last at entry 95, and 7f, at 120     │
//	│◄──────────────────────────────────────────────────────┤
//
// Each incarnation judges itself. It must stop if an older one of its member
//   - has heard of it: both run, and this one is the duplicate;
//   - had a term or entries that this one lacked when it started: its data
//     directory is outdated.
//
// Neither happens after a normal restart, however late a message arrives: the
// older incarnation stopped before anybody could hear of the new one, and left its
// term and log on the disk. Addresses and clocks do not matter.
//
// All this is kept in memory only. Members that restart together bring each other
// up to date, and then no longer depend on what a third one has forgotten.
//
// Package raft does not vote before [Table.MayVote] allows it. Package splitbrain reports
// the cases that no member can decide.
package incarnation
