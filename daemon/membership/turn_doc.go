// SPDX-License-Identifier: Apache-2.0

package membership

// [Turns] let the members of a cluster take turns at planned downtime.
//
// The turn is one item of the ledger (turn.go). Each member takes it for itself, when cleatctl
// maintain asks, and ends it itself. The leader only orders the writes.
//
//	cleatctl maintain                 its member
//	│  CheckTurn, every second             │
//	├─────────────────────────────────────►│ is the turn free, and can the cluster spare me?
//	│  locks a file; TakeTurn              │
//	├─────────────────────────────────────►│ checks, stores the turn, checks again, steps down
//	│  runs the command                    │
//	│  FinishCommand; unlocks the file     │
//	├─────────────────────────────────────►│ deletes the turn once no downtime is ahead,
//	                                         usually after its restart
//
// The invariant: a command starts only while its member has the turn, and after the other voters
// were found to be a quorum; and the member keeps the turn for as long as that command may still
// stop it. turn_take.go has the safety argument of the first half, and turn_end.go that of the second.
//
// Nothing here delays a stop: a member that is stopped without the turn just stops. Package admin has
// the test of whether a member can be spared, which the Helm chart's hook uses too. The exchange of
// voters and package repair ask [TurnHolder] which member is about to go down.
