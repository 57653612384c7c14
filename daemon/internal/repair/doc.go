// SPDX-License-Identifier: Apache-2.0

// Package repair replaces a corrupt member by a new one on the same machine.
//
//	corrupt member                          leader
//	│  Request                                │ checks; records the repair
//	│◄─────────────────────────────── a token ┤
//	│  stores the token                       │
//	│  Request, with the token's ID           │ repeats all checks; removes the member
//	│◄─────────────────────────────── removed ┤
//	│  joins with the token, which moves its data to kept/
//	│  catches up, is promoted, and is compared with the others
//	│  deletes the kept data if the leader had its whole history
//
// Each step is idempotent. The leader alone decides, because the corrupt member's view of the
// cluster may be stale. A member that can still run does so until its removal; package daemon
// has the role of one that cannot.
//
// The invariant: a repair removes a member only while a majority of the other voters is
// healthy and has verified its files, and deletes data only with proof that the cluster has it.
//
// Package membership removes and admits, and package datadir has the note of a repair.
package repair
