// SPDX-License-Identifier: Apache-2.0

//go:build integration

package model

import (
	"flag"
	"strings"
	"testing"
)

var large = flag.Bool("large", false, "also run the large searches")

// The small bounds. Each mechanism has its own, because their states multiply.
const (
	stalls      = "Terms=4 Candidates=2 Commands=1 Deliveries=3 Learner=1 Stalls=1"
	records     = "Terms=3 Candidates=2 Commands=0 Deliveries=4 Learner=1 Records=1"
	delays      = "Terms=2 Candidates=2 Commands=1 Deliveries=3 Stalls=1 Delays=1"
	unsynced    = "Terms=2 Deliveries=3 Crashes=1 Unsynced=1"
	checkpoints = "Terms=2 Candidates=2 Deliveries=3 Crashes=1 Snapshots=1"
)

// The claims that a search must refute, by mechanism.
const (
	logClaims        = " lastEntryApplied lastTermApplied logOverwritten"
	stallClaims      = " messageOfTwoLogs deposedMessageStopped"
	recordClaims     = " noticeFromEarlierTerm"
	delayClaims      = " messageOutlivesTerm lateReplyCommits"
	unsyncedClaims   = " commitBeforeSync formerLeaderSyncs unsyncedEntryLost"
	checkpointClaims = " repeatedAfterSnapshot installDeclined installedTwice installOverLongerLog" +
		" installResumed checkpointBeforeCommit compactionDuringOverwrite"
)

// A search must violate its invariant. If it names none, it must be exhaustive, find
// nothing and refute its claims.
type search struct {
	name       string
	parameters string // those that differ from defaults
	violates   string
	refutes    string
	large      bool
}

var searches = []search{
	{name: "stalled goroutines", parameters: stalls, refutes: logClaims + stallClaims + " learnerApplies"},
	{name: "old records", parameters: records, refutes: logClaims + recordClaims + " learnerApplies"},
	{name: "late messages", parameters: delays, refutes: logClaims + delayClaims},
	{name: "unsynced entries", parameters: unsynced, refutes: logClaims + unsyncedClaims},
	{name: "checkpoints", parameters: checkpoints, refutes: logClaims + checkpointClaims},

	{name: "large: stalled goroutines", parameters: stalls + " Deliveries=4", refutes: logClaims + stallClaims, large: true},
	{name: "large: two slow messages", parameters: delays + " Slots=2", refutes: logClaims + delayClaims, large: true},
	{name: "large: longer logs", parameters: checkpoints + " Entries=4 Deliveries=4", refutes: logClaims + checkpointClaims, large: true},
	{
		name: "large: old records and any number of messages", large: true,
		parameters: "Terms=3 Commands=0 Learner=1 Records=1 Delays=1",
		refutes:    logClaims + recordClaims + delayClaims,
	},
	{
		name: "large: checkpoints and unsynced entries", large: true,
		parameters: checkpoints + " Terms=3 Deliveries=4 Snapshots=2 Unsynced=1",
		refutes:    logClaims + checkpointClaims + unsyncedClaims + " voteBeforeRewind",
	},
	{
		name: "large: every fault", large: true,
		parameters: checkpoints + " Commands=1 Learner=1 Unsynced=1 Stalls=1 Delays=1 Records=1",
		refutes:    logClaims + delayClaims + unsyncedClaims + " learnerApplies installResumed repeatedAfterSnapshot",
	},

	// Two fixes stop a notice from an old record, and either is enough.
	{name: "old records without CheckTerm", parameters: records + " CheckTerm=0", refutes: recordClaims + " messageOutlivesTerm"},
	{name: "old records without NameCommitted", parameters: records + " NameCommitted=0", refutes: recordClaims + " deposedMessageStopped"},
	{name: "a stale notice commits another entry", parameters: records + " CheckTerm=0 NameCommitted=0", violates: "agreement"},
	{name: "a message joins two logs", parameters: stalls + " CheckTerm=0", violates: "matching"},
	{name: "a message of two logs commits another entry", parameters: stalls + " Deliveries=4 CheckTerm=0", violates: "agreement", large: true},

	{name: "a restarted leader has no checkpoint", parameters: checkpoints + " Locate=0", violates: "progress"},
	{name: "a follower refuses what its snapshot covers", parameters: checkpoints + " SkipSnapshotted=0", violates: "progress"},
	{name: "a repeated message loses acknowledged entries", parameters: checkpoints + " Deliveries=4 Crashes=0 SkipSnapshotted=0", violates: "durability"},
	{name: "a checkpoint replaces acknowledged entries", parameters: checkpoints + " DeclineInstall=0", violates: "durability"},
	{name: "a stale last index causes endless installations", parameters: checkpoints + " Rewind=0", violates: "progress"},
	{name: "a stale last index leaves a hole", parameters: checkpoints + " DeclineInstall=0 Rewind=0", violates: "survival"},
	{name: "an overwritten log looks lost", parameters: checkpoints + " ExpectEmpty=0", violates: "survival"},
	{name: "a compaction empties an overwritten log", parameters: checkpoints + " KeepLast=0", violates: "survival"},

	{name: "a commit index exceeds its message", parameters: unsynced + " TrimToEntries=0", violates: "agreement"},
	{name: "a follower applies what the leader has not synced", parameters: unsynced + " TrimToSynced=0", violates: "durability"},
	{name: "a leader applies what it has not synced", parameters: unsynced + " AwaitSynced=0", violates: "durability"},
	{name: "a crash elects a leader without an applied entry", parameters: unsynced + " AwaitSynced=0", violates: "completeness"},
	{name: "a former leader acknowledges an unsynced entry", parameters: unsynced + " SyncOnRead=0", violates: "honesty"},
}

func TestModel_FindsABugOnlyIfItsFixIsOff(t *testing.T) {
	v := buildVerifier(t)
	for _, s := range searches {
		if s.large && !*large {
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			parameters := s.parameters + " Only=" + s.violates
			r := v.search(t, parameters)
			t.Logf("%s: %d states in %s", s.parameters, r.states, r.cpu)
			if r.violated != "" {
				t.Logf("%s is violated:\n%s", r.violated, v.replay(t, parameters))
			}
			if r.violated != s.violates {
				t.Fatalf("violated invariant: %q, want %q", r.violated, s.violates)
			}
			for claim := range strings.FieldsSeq(s.refutes) {
				if !strings.Contains(r.output, "refuted: "+claim+"\n") {
					t.Errorf("the search never reaches %s", claim)
				}
			}
		})
	}
}
