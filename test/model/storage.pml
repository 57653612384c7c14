/* SPDX-License-Identifier: Apache-2.0 */

/* One member's log, machine and restart. Each inline runs inside a d_step. */

/* storage.Log.GetLog: a former leader syncs an entry before it reads it. */
inline syncForRead(a, index) {
	if
	:: SyncOnRead && !member[a].leads && index > SYNCED(a) ->
		NEVER(formerLeaderSyncs, true);
		member[a].unsynced = 0
	:: else
	fi
}

/* storage.GuardedLog.StoreLogs for one entry. */
inline store(a, index, newTerm) {
	j = (member[a].last -> member[a].last : member[a].snapIndex);
	CHECK(survival, index == j + 1 && newTerm >= TERM_AT(a, j));
	member[a].log = member[a].log | ENTRY(index, newTerm);
	member[a].last = index;
	checkMatching(a, index)
}

/* installation.logStarted */
inline logStarted(a) {
	member[a].emptyIndex = 0;
	member[a].emptyTerm = 0
}

inline clearLog(a) {
	member[a].log = 0;
	member[a].last = 0
}

/* hraft's dispatchLogs. */
inline dispatch(a) {
	i = LAST_INDEX(a) + 1;
	store(a, i, member[a].term);
	member[a].lastIndex = i;
	member[a].lastTerm = member[a].term
}

/* hraft's processLogs and applier.ApplyBatch. */
inline apply(a) {
	do
	:: member[a].applied < DELIVERED(a) ->
		i = member[a].applied + 1;
		printf("%d applies entry %d of term %d\n", a, i, TERM(member[a].log, i));
		CHECK(survival, HAS(a, i));
		CHECK(agreement, TERM(history, i) == 0 || TERM(history, i) == TERM(member[a].log, i));
		NEVER(learnerApplies, a == VOTERS);
		NEVER(lastEntryApplied, i == Entries);
		NEVER(lastTermApplied, TERM(member[a].log, i) == Terms);
		history = history | ENTRY(i, TERM(member[a].log, i));
		member[a].applied = i
	:: else -> break
	od; skip
}

/* hraft's compactLogs with one trailing entry. It trusts lastLogIndex, not the log. */
#define COMPACTS_TO(a) MIN(member[a].snapIndex, member[a].lastIndex - 1)
#define CAN_COMPACT(a) (member[a].lastIndex > 1 && BEFORE(member[a].log, COMPACTS_TO(a) + 1) != 0)

inline compact(a) {
	i = COMPACTS_TO(a);
	if
	:: KeepLast && i == member[a].last -> i-- /* storage.GuardedLog.deleteSnapshotted */
	:: else
	fi;
	printf("%d deletes its log up to entry %d\n", a, i);
	if
	:: i + 1 > SYNCED(a) -> member[a].unsynced = 0
	:: else
	fi;
	member[a].log = AFTER(member[a].log, i);
	member[a].last = (member[a].log -> member[a].last : 0)
}

/* continues in installation.go */
#define CONTINUES(a, index, term) \
	(member[a].last > (index) && (BEFORE(member[a].log, (index) + 1) == 0 || TERM(member[a].log, index) == (term)))

/* storage.Store.Resume. The file "installing" has the checkpoint of the current message. */
inline resume(a) {
	if
	:: installing && member[a].applied >= message[slot].prev && !CONTINUES(a, message[slot].prev, message[slot].prevTerm) ->
		NEVER(installResumed, true);
		if
		:: member[a].snapIndex < message[slot].prev ->
			member[a].snapIndex = message[slot].prev;
			member[a].snapTerm = message[slot].prevTerm
		:: else
		fi;
		member[a].emptyIndex = message[slot].prev;
		member[a].emptyTerm = message[slot].prevTerm
	:: else
	fi;
	if
	:: member[a].emptyIndex == 0
	:: else ->
		if
		:: CONTINUES(a, member[a].emptyIndex, member[a].emptyTerm) -> logStarted(a)
		:: else -> clearLog(a)
		fi
	fi
}

/* A power loss, then storage.Open and hraft's NewRaft. */
inline restart(a) {
	printf("%d crashes, and starts with its machine at entry %d\n", a, member[a].applied);
	COUNT(crashes, Crashes);
	if
	:: member[a].unsynced ->
		NEVER(unsyncedEntryLost, true);
		member[a].log = BEFORE(member[a].log, member[a].unsynced);
		member[a].last = (member[a].log -> member[a].unsynced - 1 : 0);
		member[a].unsynced = 0
	:: else
	fi;
	resume(a);

	/* storedState.check and verifyEntries */
	CHECK(survival, member[a].snapIndex <= member[a].applied && member[a].applied <= MAX(member[a].last, member[a].snapIndex));
	CHECK(survival, member[a].last <= member[a].snapIndex || HAS(a, member[a].snapIndex + 1));
	CHECK(survival, member[a].last > 0 || member[a].snapIndex == 0 || member[a].emptyIndex > 0);
	CHECK(survival, TERM(member[a].log, member[a].last) <= member[a].term);

	member[a].lastIndex = member[a].last;
	member[a].lastTerm = TERM(member[a].log, member[a].last);
	member[a].commit = 0;
	member[a].leads = 0;
	member[a].rewinding = 0;
	for (i : 0 .. SLOTS - 1) {
		if
		:: message[i].sender == a && message[i].stage != SENT -> discard(i)
		:: else
		fi
	}; skip
}
