// SPDX-License-Identifier: Apache-2.0

// Package source decides what cleatd restore restores: which backup, with which CA and
// revocations, and from which revision on. It delivers the keys as one etcd snapshot.
//
//	snapshot → fetch, decrypt → drop later revisions ─┐
//	chain    → replay         → backup.Stream ────────┴→ an unlinked file → a new member, or [Write]
//
// The invariant: the keys go back to the requested moment, but revocations do not. If it is not
// clear whose keys are wanted, the restore refuses with [ErrWhich] and lists the choices.
//
// # Terms
//
//   - A backup is a snapshot file or a chain, which is a continuous backup.
//   - The moment is the revision or the time of --at. Without --at, the latest state is wanted.
//   - A history is all backups of one cluster ID. Every restore and recovery creates a cluster with
//     a new ID, so a directory of backups usually has several histories.
//   - The member is the one whose data directory the restore replaces; see [Member].
//   - The ancestors of a cluster are the clusters from which it was restored or recovered, directly
//     or not. The member's lineage is the histories of its cluster and of its ancestors.
//   - Two clusters are related if one is an ancestor of the other, or they have one in common.
//   - A successor is a related cluster that began after the earlier one had stopped. A drill is a
//     test restore that runs while production continues. Only the times tell the two apart.
//   - The newest backup of a history is the one with the highest revision, whatever its time.
//   - The ledger is the replicated table that has the CA, its certificates and its revocations.
//
// # Which backup is restored
//
// Each step names its function. [Open] and chooseBackup call them in this order.
//
//  1. List the backups in the directory or below the bucket's prefix (listBackups). If the user has
//     named one snapshot or chain, that is the backup: continue with step 6.
//  2. Choose a history (chooseHistory). If there is only one, take it, whoever the member is. Of
//     several, take the youngest of the member's lineage, which is the member's own if that has a
//     backup. If the moment is from before that cluster, go back to the ancestor that has it.
//     Refuse if no history is of the member's lineage, as on a new machine. Also refuse a time
//     in the gap between the backups of a cluster and those of its parent, unless the revision is
//     the same on both sides of the gap.
//  3. Refuse if another history may be the one that the user wants (refuseIfContested):
//     (a) The chosen history lacks the moment, and one outside the lineage has it or ends nearer
//     to it.
//     (b) The chosen history is the youngest of the lineage, and began while an ancestor still ran,
//     so it may be a drill. This rule lapses when the lineage has outlasted that ancestor by a week.
//     (c) An unrelated history is older than the lineage, so the member may have lost its disk and
//     founded an empty cluster. This rule lapses after a week, too.
//     (d) A cluster outside the lineage may have replaced the member's. It began after the member's
//     had stopped, or ran over an hour longer, or the member knows that it is superseded. This rule
//     does not apply to a moment that the chosen history reaches.
//     For cleatctl undo, only rule a applies.
//  4. Refuse if the chosen history has forked (refuseIfForked): it has several chains, or diverged
//     snapshots beside other backups, as after a start from an old disk image.
//  5. Choose a backup of that history (chooseInHistory). Without a moment, take the one with the
//     highest revision, snapshot or chain; the time only breaks ties. With a moment, take the chain
//     if it covers the moment, or else the first snapshot at or after it, or else the backup with
//     the highest revision.
//  6. Read the keys at the moment from that backup (readKeys). A time after its end gives its
//     latest state, with a warning. Any other moment that it lacks is an error.
//
// Steps 1 to 5 decide by the backups' names, and open a backup only to learn a cluster's ancestors.
// So a corrupt or undecryptable backup is chosen like any other, and step 6 then fails. The restore
// never falls back to another backup, which would lose writes without anybody having decided so.
//
// # Where the ledger and the first revision come from
//
//  7. The CA comes from the newest readable backup of the chosen history, not from the moment
//     (chooseCA). The CA of a successor overrides it, and so does a rotation that only the member
//     has. The earlier CA stays if the later one does not continue it, or if the cluster key at
//     hand opens only the earlier one. The CA of a drill never overrides it.
//     A later backup that is corrupt is skipped with a warning. If the given age identities
//     cannot decrypt the last one, the restore fails, unless the user has named the backup to restore.
//     A snapshot that is named without a moment keeps its own CA if the cluster key opens only
//     that, and always if it is written to a file.
//  8. The revocations and the certificates are the union of all readable ledgers with that CA
//     (mergeRevocations): those at the end of every history, drills included, and those in the
//     replaced directory. An unreadable backup causes a warning.
//  9. The recipients of later backups are the newest ones, whatever the moment (chooseRecipients).
//  10. The highest revision of the member and of all histories is noted (highestKnown). Package
//     restore begins the new cluster above it.
//
// # Example
//
// Production was cluster A until it failed. B was restored from it, with a raised revision. D was a
// drill, also from a backup of A.
//
//	   09:00    10:00    11:00    12:00    13:00
//	A    ├─────────────────┤
//	D             ├───┤
//	B                          ├─────────────┤
//
//	member  --at   result
//	B       none   the newest backup of B, with a warning that names D
//	B       10:15  the keys of A at 10:15, and the CA of its successor B
//	B       11:15  refused by step 2: it is in the gap between A and B
//	A       10:15  the keys of A at 10:15, and the CA of B
//	A       none   refused by rule 3d: B began after A had stopped
//	D       none   refused by rule 3d, too, and by rule 3b: A still ran when D began
//	none    any    refused by step 2: the user must name a backup
//
// A machine whose cluster has never had keys, as after an installation, counts as having no member.
// Each restore that succeeds has the revocations of A, B and D.
//
// # Limits and neighbours
//
// The times come from the clocks of different machines, so a wrong clock can defeat steps 2, 3 and
// 7. So can a drill of an idle cluster, which saves no backups and looks as if it had stopped. A
// test restore that begins after production has stopped counts as its successor, too, and may
// supply the CA. A restore therefore also warns of the histories that it passes over.
//
// Under sudo, the package reads the source as the caller and writes as the service's user. Package
// chain replays a chain, salvage reads the replaced directory, and restore loads the result.
package source
