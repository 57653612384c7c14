// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package fleet runs random sequences of operator and fleet events on real cleatd
// processes: reboots, restored disk images, lost volumes, clones, duplicate names,
// removals, recoveries, restores and new addresses, with writes in between. Any
// command may fail, and a cluster may lose its quorum. Rules 1 to 4 and 9 must hold
// in these sequences, which TestFleet runs.
//
// TestBackups runs sequences over one backup target: drills, restores, recoveries,
// stops, outages of the target and changes of recipients, between writes, changes of
// users and revocations. The test keeps its own record of what production has
// acknowledged. After each event it reads the status, restores the latest state on a
// copy of a member's disk, and starts the result. Rules 3 to 7 must hold.
//
// TestBreaks runs sequences that each have the restore of a chain and of a snapshot, a
// recovery, and a forced and a planned take-over. Some follow one another, as when a
// second site takes over from a restored cluster, or a machine that knows of no later
// cluster restores an old backup. One watcher and one lock holder of package witness run
// through the whole sequence. Rules 3, 6 and 8 must hold.
//
// # Rule 1: cleat deletes no acknowledged write from its last disk
//
// A directory is a data directory or one below its kept/. It holds a write if the
// member that runs on it returns the write, or if a copy of it does after cleatd
// recover. Disk images and backups do not count.
//
// A write is protected from its acknowledgement on, and some directory must hold
// it. This is checked at the end, and before each event that can end the
// protection. There are two kinds:
//
//   - The test deletes data (wipe, restore, revert, lose-raft). A write that no
//     directory holds afterwards loses its protection.
//   - The test makes a member of cluster X forget its votes and entries (revert,
//     lose-raft, and a start while another disk has the same member). It may then
//     help to elect a leader that lacks a committed entry, and raft overwrites that
//     entry. A write stays protected if the data directories of two members of X
//     with different names hold it, which is a majority because there are only three
//     names, or if a directory of another cluster does.
//
// Removals, join --discard and recoveries end no protection.
//
// # Rule 2: no second cluster accepts writes without a reported fault
//
// Members are in one cluster if they read each other's writes, whatever their
// cluster IDs. If two clusters accept writes, then within the timeout one must stop
// doing so, or cleatctl status must exit with a code other than 0:
//
//   - in both, if one lists a member whose ID runs in the other at the listed
//     address, as after a recovery or with an old image of the founder;
//   - in either, if one has an address of the other in its member list or in join.
//
// Clusters that have no address of each other cannot know, and are exempt. Any fault
// counts, even one with another cause.
//
// # Rule 3: no process panics
//
// # Rule 4: a member believes only a real removal
//
// A member that logs its removal was named in a member remove, was replaced by a new
// machine with its name, or has asked for its repair.
//
// # Rule 5: a restore gives what status has promised
//
// The restored keys and users are a state that production has had. For the latest
// state, it includes the revision that status has reported, each change older than the
// reported exposure, and after a clean stop of all members, each change. For a time, a
// revision or a snapshot, it is the state of that moment.
//
// On a data directory of the wanted cluster, the command needs no name of a history,
// unless a drill has written to the target or a restore has abandoned a history. Otherwise
// it may refuse, and must then list a backup of that cluster, with whose name it succeeds.
//
// Status promises nothing while all members have a recipient whose identity nobody
// has. Until the backup has caught up after that, the command may fail, and must then
// name a revision that has the writes of the last promise. Status must report members
// whose recipients differ, and one member's setting never puts plaintext into the target.
//
// # Rule 6: no revision has two meanings
//
// A restore, a recovery and a forced take-over start above each revision that production
// has returned, and within 14 digits. A watcher that resumes gets every later change or is
// canceled as compacted, and fencing tokens keep rising. A second site continues after a
// recovery that has kept all its writes. If the first site has lost some, follow exits.
//
// # Rule 7: a revoked certificate stays revoked
//
// It works on no member of production, and after no restore, if status has promised
// that the target has the revocation or if the replaced data directory has it.
//
// # Rule 8: a cluster that has handed over stops acting for the data
//
// After a planned take-over, the lock holder still has its lock at the second site. Each
// member of the first site cancels its watches, and refuses linearizable reads, writes,
// watches, renewals and changes of access. That includes a member that was down during the
// take-over, and all members after a restart.
//
// # Rule 9: a machine that is new or has lost its disk serves nothing and creates no cluster
//
// It serves no read, not even a serializable one, until it has an identity. Its first identity is in
// a cluster that another machine has had, unless the test has run init, a restore or a recovery
// there, or it is the first of several addresses in join and no machine at those has a cluster.
//
// # Running it
//
//	make build && go test -tags integration ./test/fleet -v -seed 1 -sequences 20
//
// A failure prints the seed, the events with their outcomes and the end of each log,
// and keeps the directories. The seed repeats the events, not the timing of the
// processes. To shorten a sequence, edit the printed list and pass it to -events;
// event_test.go, backup_event_test.go and break_event_test.go describe each event.
//
// The network is never cut, and a kill loses no unsynced data. Packages faults and
// simulation cover those.
package fleet

import (
	"flag"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/isolate"
	"github.com/cleatd/cleat/test/support/testprocess"
)

var (
	firstSeed = flag.Uint64("seed", 19, "seed of the first sequence; the others count up from it")
	sequences = flag.Int("sequences", 0, "number of sequences; 0: a few")
	atOnce    = flag.Int("at-once", 6, "number of sequences that run at the same time")
	script    = flag.String("events", "", "run these `events`, separated by commas, in place of random ones")
	programs  = flag.String("programs", "", "`directory` with cleatd and cleatctl, in place of bin")
	timeout   = flag.Duration("fault-timeout", testprocess.Timeout, "how long two clusters may accept writes without a fault")
)

// patience bounds the wait for what need not happen, such as an election without a
// quorum. On a slow machine the next event comes earlier in the members' work, which
// breaks no rule.
const patience = 3 * time.Second

func TestMain(m *testing.M) { isolate.Main(m, nil) }
