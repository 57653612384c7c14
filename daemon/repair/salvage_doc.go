// SPDX-License-Identifier: Apache-2.0

package repair

// [Salvage] writes a snapshot of what is readable in a data directory that may be corrupt.
//
//	state/ → kv.Salvage ──────┐
//	raft/  → raft.SalvageLog ─┴→ state.Machine → backup.Stream → the file, and a SalvageReport
//
// The invariant: the directory is only read, and each key in the snapshot is as it was after the
// log entry SalvageReport.Index. A key whose newest version is unreadable is left out and reported. Its
// older version would look valid, and nobody could tell that it is stale.
//
// The store's manifest also describes earlier sets of files, which are called versions of the
// store here. A version from before a corrupt file was written may be intact, and the raft log may
// have all that it lacks. [Salvage] takes these steps:
//
//  1. Refuse if the output would change the directory, if a file is forbidden to the user, or if a
//     member is running (checkPaths, lockAgainstMember).
//  2. Open the newest version of the store, and apply the log to it up to the first entry that is
//     missing or cannot be applied (attempt.read). All writes go to a scratch directory.
//  3. If that version is not intact, do the same with ever older ones, down to an empty store. Take
//     the first that is intact and that the log brings at least as far. If no key of the newest is
//     readable, any intact one with an applied entry will do. Otherwise keep the newest
//     (chooseVersion).
//  4. Refuse if nothing of value is readable (attempt.isWorthless).
//  5. Write the snapshot, and give it its name only when it is complete (attempt.write, publish).
//
// The [SalvageReport] says what the snapshot lacks, and which of its writes may never have been committed.
// Other members may have later writes, which no salvage can know of.
//
// A salvage needs no member.json, vote or settings. Package command prints the report. Package restore
// calls [InspectData] for the revision and the ledger of a directory that a restore replaces.
