// SPDX-License-Identifier: Apache-2.0

// Package repair finds corruption, and replaces a corrupt member by a new one on the same machine,
// without an operator.
//
//	scrub.go        verifies a member's files
//	divergence.go   compares the members' data
//	standin.go      runs in the place of a corrupt member that cannot run
//	salvage_doc.go  saves what is readable, if no other member has the data
//
// The files without these prefixes implement the repair.
//
// # Protocol
//
// A repair fixes no file. The cluster removes the corrupt member, and the machine joins again under
// a new member ID. The new member is the successor, and gets its data from the cluster like any
// other. The corrupt member's data directory moves to kept/, and is then called the kept directory.
//
//	corrupt member                          leader
//	│  Request                                │
//	├────────────────────────────────────────►│ checks; records the repair
//	│◄───────────────── Invited, a join token ┤
//	│  stores the token                       │
//	│  Request, with the token's ID           │
//	├────────────────────────────────────────►│ repeats all checks; removes the member
//	│◄────────────────────────────────── Done ┤
//	│  joins with the token, and moves the old data to kept/
//	successor
//	│  catches up, is promoted, and is compared with the other members
//	│  deletes the kept directory, if it is proved that the cluster has its data
//
// The leader alone decides, because the corrupt member's view of the cluster may be stale. Each
// step is idempotent, so the repair continues after a crash of either side or a change of leader.
//
// # Invariants
//
// Two steps cannot be undone. Each has a file that begins with its safety argument.
//
//   - Deleting the old data loses no acknowledged write. Read deletion.go for why a repair may
//     delete the kept directory, and when it keeps it.
//   - Removing the corrupt member does not cost the quorum. Read quorum.go for why.
//
// # Steps, and where their code is
//
//  1. The member finds corruption: in the background (scrub.go and package kv), in a read that a
//     request needs, or at its start. Only in the first case does it keep running. Package daemon
//     decides whether a member that cannot run is repaired; [datadir.Dir.MayRepair] has the
//     conditions on its directory.
//  2. It asks for its repair with [Ask]. A member that runs does so in [Service.Run] (request.go).
//     For one that cannot run, a stand-in asks (standin.go). It opens neither the store nor
//     raft, and reaches the leader through another member's [Service.Forward].
//  3. The leader checks the request (leader.go): that it comes from the member and not from a
//     clone, that the member has no history that the cluster lacks (history.go), that the machine
//     is within its limit and can join again, and that the other voters are healthy (quorum.go).
//  4. The leader creates the successor's join token (grant.go, package pki), and records the repair
//     in the ledger, the replicated table that also has the tokens (records.go).
//  5. The member stores the token on its disk ([datadir.Repair]), and asks again. The token comes
//     first because the removal revokes the member's certificate, its only other credential.
//  6. The leader repeats step 3, and removes the member ([membership.Service.RemoveAsLeader]). A
//     member that still runs then stops ([membership.Departure]), and the stand-in takes over.
//  7. The stand-in joins with the token (package membership). Package datadir moves the old data to
//     kept/, and package daemon starts the successor.
//  8. The successor catches up as a learner, and the leader promotes it (package membership),
//     unless it replaces a permanent learner, or a standby has taken the seat. A [DivergenceChecker]
//     compares it with the others.
//  9. The successor deletes the kept directory, or leaves it to an administrator (deletion.go).
//
// The messages are in protocol.go, and their gRPC service in rpc.go. status.go reports a repair
// to operators. A leader that cannot read its own files steps down (stepdown.go).
package repair
