/* SPDX-License-Identifier: Apache-2.0 */

/* How member `to` handles message[slot]. It can crash between any two writes. */

/* A point between two writes. The rest of the handler is skipped after a crash. */
inline mayCrash() {
	if
	:: crashes < Crashes && !calm -> crashed = 1; accepted = 0; goto handled
	:: true
	fi
}

/* transport.skipSnapshotted. It sets prevIndex and `from`. */
inline skipSnapshotted() {
	prevIndex = message[slot].prev;
	from = prevIndex + 1;
	if
	:: SkipSnapshotted && member[to].snapIndex > 0 && prevIndex <= member[to].snapIndex ->
		i = MIN(message[slot].last, member[to].snapIndex);
		j = (i > prevIndex -> TERM(message[slot].entries, i) : message[slot].prevTerm);
		if
		:: j > member[to].snapTerm || i == member[to].snapIndex && j != member[to].snapTerm
		:: else ->
			NEVER(repeatedAfterSnapshot, !HAS(to, i) && i < message[slot].last && HAS(to, i + 1));
			prevIndex = 0;
			from = i + 1
		fi
	:: else
	fi
}

/* The first half of hraft's appendEntries. It sets `accepted`, and `from` to the first new entry. */
inline match() {
	skipSnapshotted();
	if
	:: prevIndex == 0 -> accepted = 1
	:: prevIndex > 0 && prevIndex == LAST_INDEX(to) -> accepted = (LAST_TERM(to) == message[slot].prevTerm)
	:: else ->
		syncForRead(to, prevIndex);
		accepted = (TERM(member[to].log, prevIndex) == message[slot].prevTerm)
	fi;
	do
	:: accepted && from <= message[slot].last && from <= member[to].lastIndex ->
		syncForRead(to, from);
		accepted = HAS(to, from);
		if
		:: TERM(member[to].log, from) == TERM(message[slot].entries, from) -> from++
		:: else -> break
		fi
	:: else -> break
	od;
	from = (accepted && from <= message[slot].last -> from : 0)
}

/* storage.GuardedLog.DeleteRange for a conflict. hraft's snapshot goroutine runs meanwhile. */
inline truncate() {
	d_step {
		printf("%d deletes its log from entry %d on\n", to, from);
		NEVER(logOverwritten, true);
		CHECK(survival, from > member[to].applied && from > member[to].commit);
		member[to].unsynced = 0;
		if
		:: ExpectEmpty && BEFORE(member[to].log, from) == 0 ->
			member[to].emptyIndex = member[to].snapIndex;
			member[to].emptyTerm = member[to].snapTerm
		:: else
		fi
	};
	mayCrash();
	d_step {
		member[to].log = BEFORE(member[to].log, from);
		member[to].last = (member[to].log -> from - 1 : 0)
	};
	if
	:: d_step { !calm && CAN_COMPACT(to) -> NEVER(compactionDuringOverwrite, true); compact(to) }
	:: true
	fi;
	mayCrash()
}

/* The second half of hraft's appendEntries. */
inline appendEntries() {
	if
	:: from > 0 ->
		if
		:: from <= member[to].lastIndex -> truncate()
		:: else
		fi;
		d_step {
			member[to].unsynced = 0;
			for (i : from .. message[slot].last) {
				entryTerm = TERM(message[slot].entries, i);
				store(to, i, entryTerm)
			}; skip
		};
		if
		:: member[to].emptyIndex > 0 -> mayCrash()
		:: else
		fi
	:: else
	fi;
	d_step {
		if
		:: from > 0 ->
			logStarted(to);
			member[to].lastIndex = message[slot].last;
			member[to].lastTerm = LAST_SENT_TERM(slot)
		:: else
		fi;
		if
		:: message[slot].commit > member[to].commit ->
			member[to].commit = MIN(message[slot].commit, LAST_INDEX(to));
			syncForRead(to, member[to].commit)
		:: else
		fi;
		CHECK(honesty, message[slot].last == message[slot].prev || DURABLE(to, message[slot].last, LAST_SENT_TERM(slot)));
		NEVER(installDeclined, message[slot].checkpoint && member[to].last > message[slot].prev)
	}
}

/* transport.rewindLastIndex */
inline rewind(a) {
	printf("%d rewinds its last index\n", a);
	member[a].lastIndex = member[a].snapIndex;
	member[a].lastTerm = member[a].snapTerm;
	member[a].rewinding = 0
}

/* hraft's installSnapshot with Store.Install, which refuses to set the machine back. */
inline install() {
	d_step { member[to].unsynced = 0; apply(to) };
	if
	:: member[to].applied <= message[slot].prev ->
		installing = 1;
		mayCrash();
		d_step {
			printf("%d installs the checkpoint\n", to);
			CHECK(agreement, TERM(history, message[slot].prev) == message[slot].prevTerm);
			NEVER(installedTwice, member[to].emptyIndex > 0);
			NEVER(installOverLongerLog, member[to].last > message[slot].prev);
			member[to].applied = message[slot].prev
		};
		mayCrash();
		d_step { member[to].snapIndex = message[slot].prev; member[to].snapTerm = message[slot].prevTerm };
		mayCrash();
		d_step { installing = 0; member[to].emptyIndex = message[slot].prev; member[to].emptyTerm = message[slot].prevTerm };
		mayCrash();
		d_step {
			clearLog(to);
			accepted = 1;
			member[to].rewinding = (Rewind && replyLast >= message[slot].prev);
			if
			:: calm && member[to].rewinding -> rewind(to)
			:: else
			fi
		}
	:: else
	fi
}

/* Whether a message gets past fromDeposedLeader, logSlot and hraft's comparison of terms. */
#define CURRENT(a, k)  (a != message[k].sender && member[a].term <= message[k].term)
#define RECEIVES(a, k) (CURRENT(a, k) && !member[a].rewinding && LAST_SENT_TERM(k) <= message[k].term)

/* Transport.HandleInstallSnapshot. */
inline handle() {
	d_step {
		printf("%d gets from %d: term %d, checkpoint %d, previous entry %d of term %d, last entry %d of term %d, commit %d\n",
			to, SENDER, message[slot].term, message[slot].checkpoint, message[slot].prev, message[slot].prevTerm,
			message[slot].last, LAST_SENT_TERM(slot), message[slot].commit);
		NEVER(messageOutlivesTerm, message[slot].term < member[SENDER].term);
		replyLast = LAST_INDEX(to);
		member[to].term = message[slot].term;
		member[to].leads = 0;
		accepted = 0;
		if
		:: !message[slot].checkpoint || DeclineInstall -> match()
		:: else
		fi
	};
	if
	:: accepted -> appendEntries()
	:: !accepted && message[slot].checkpoint -> install()
	:: else
	fi;
handled:
	skip
}
