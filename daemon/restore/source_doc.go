// SPDX-License-Identifier: Apache-2.0

package restore

// [OpenSource] decides what cleatd restore restores: which backup, and with which CA, revocations
// and recipients. It delivers the keys as one etcd snapshot.
//
//	snapshot → fetch, decrypt → drop later revisions ─┐
//	chain    → replay         → backup.Stream ────────┴→ an unlinked file → a new member, or [WriteSnapshot]
//
// The invariant: the keys go back to the requested moment, but revocations do not. If the cluster
// IDs and the recorded descent do not show whose keys are wanted, [OpenSource] returns [ErrWhichBackup] with a
// list of backups. With the name of one of those, it never asks.
//
// A history is all backups of one cluster ID. Every restore and recovery creates a cluster with a
// new ID, and records its ancestors in the ledger. The member is the one whose data directory the
// restore replaces. Its lineage is the histories of its cluster and of that cluster's ancestors.
//
//  1. List the snapshots and the chains by their names (listBackups).
//  2. Choose a backup (chooseBackup): the named one, or else one of the only history, or else one of
//     the youngest history of the lineage that is old enough to have the moment. Ask if there is no
//     lineage, if a history is outside the lineage, if another one has a later CA than the youngest,
//     or if the history has forked.
//  3. Read the keys at the moment (readKeys). A backup that is corrupt is an error: falling back to
//     another would lose writes without anybody having decided so.
//  4. Take the latest CA on the line of descent from that backup to the member (chooseCA).
//  5. Add the revocations of all histories and of the member (mergeRevocations).
//  6. Take the latest recipients on the line of step 4 (chooseRecipients). A later CA or later
//     recipients outside that line cause a warning.
//  7. Note the highest known revision, above which the new cluster begins (highestKnown).
//
// Times only locate a requested time, and order the list. They never decide which of two clusters
// has replaced the other.
//
// Under sudo, [OpenSource] reads the source as the caller and writes as the service's user. Package
// chain replays a chain, package repair reads the replaced
// directory, and [Run] loads the result.
