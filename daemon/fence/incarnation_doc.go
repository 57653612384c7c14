// SPDX-License-Identifier: Apache-2.0

package fence

// An [Exchange] of incarnations stops a member that runs twice, or on outdated data.
//
// Raft assumes that a member is one process, and that its disk forgets nothing. But data
// directories are copied, and machines are reset to old disk images. Raft cannot notice either,
// because the copy has the member's ID and certificate, and both can lose acknowledged writes.
//
// An incarnation is one start of a member, until it stops. It has a random ID. Every second, every two
// members exchange what they know of each other's incarnations ([Exchange]):
//
//	A                                                       B
//	│  I am 7f, started at entry 95, now at entry 120       │
//	├──────────────────────────────────────────────────────►│ remembers it ([Incarnations])
//	│  of A I know 3c, last at entry 95, and 7f, at 120     │
//	│◄──────────────────────────────────────────────────────┤
//	│  compares itself with 3c: continues, or stops
//
// The invariant: an incarnation stops once it learns that an older one of its member still runs,
// or had data that this one lacks; and a normal restart never looks like either. Each incarnation
// judges only itself. The rules, their safety argument and their limits are in incarnation_judge.go.
//
// Package raft does not vote before [Incarnations.MayVote] allows it. A [Detector] reports the cases
// that no member can decide. Packages membership and repair ask [Incarnations] whether, and how long
// ago, this process has heard from a member.
