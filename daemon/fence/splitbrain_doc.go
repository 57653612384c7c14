// SPDX-License-Identifier: Apache-2.0

package fence

// A [Detector] finds a second cluster where this one is expected, and stops one of the two
// where it is certain which one must stop.
//
// Raft keeps one cluster consistent, but it cannot keep a second one from arising outside the
// protocol. Clients that reach both take them for one, and their writes are divided between two
// histories that nobody can merge. A second cluster arises in these ways:
//
//	How it arises                  How it is detected               Who yields
//
//	1 A member is recovered, and   An old member finds it at its    The old cluster.
//	  the old majority returns.    address with a new cluster ID.
//
//	2 A backup is restored on      Each restored member asks the    All but one, before
//	  several machines.            others before it first serves.   they serve.
//
//	3 Machines have founded        Each finds another cluster at    Nobody.
//	  clusters of their own.       an address in join.
//
//	4 A backup is restored while   The restored member finds one    Nobody.
//	  the old members still run.   at an address from its snapshot.
//
//	5 Copies of the disks run as   A leader is known to a process   Nobody.
//	  a cluster with the same ID.  that this cluster does not know.
//
// Case 1 is in splitbrain_superseded.go, case 2 in splitbrain_restored.go, and case 5 in
// splitbrain_copy.go. The periodic probe in splitbrain_probe.go finds cases 3 and 4, and starts the
// checks for cases 1 and 5.
//
// # Who yields
//
// A member yields when it stops accepting writes in favor of another cluster. It writes a note
// into its data directory and restarts, so the decision outlasts both the process and the other
// cluster. It yields only where the choice is already made or costs little: in case 1 an operator
// has declared the old cluster lost, and in case 2 the member has accepted no write. In the other
// cases both clusters may have writes that matter, and most of the evidence is not authenticated. To
// act on it would let anybody who controls an address stop a healthy cluster, so the member only
// reports a fault in its status.
//
// The invariant: yielding deletes nothing. The member keeps its store and its log, from which an
// operator can still save its writes. It joins the other cluster only when an operator says so, and its
// data then moves to kept/.
//
// # Limits
//
// A member looks only at addresses that it knows. Two clusters that cannot reach each other there
// both accept writes, and neither reports the other. Detection also takes some seconds, in which
// both accept writes. Those writes are kept, but they are never merged.
//
// # Neighbours
//
// Package datadir stores the notes, and package lifecycle derives the states from them. An [Exchange]
// handles copies of a single member. Package daemon runs the [Detector].
