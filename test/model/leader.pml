/* SPDX-License-Identifier: Apache-2.0 */

/* How member m builds message[slot]. Each inline runs inside a d_step. */

#define SENDER message[slot].sender

/* hraft's replicateTo begins. The goroutine keeps its term from here on. */
inline begin(upTo) {
	message[slot].stage = READ_COMMIT;
	message[slot].sender = m;
	message[slot].term = member[m].term;
	message[slot].limit = upTo
}

/* transport.checkTerm, and the write to the stream. */
inline send() {
	if
	:: CheckTerm && member[SENDER].term != message[slot].term ->
		NEVER(deposedMessageStopped, true);
		discard(slot)
	:: else ->
		message[slot].stage = SENT;
		message[slot].limit = 0
	fi
}

/* A failed GetLog leads to a checkpoint if the snapshot covers the entry. */
inline missing(index) {
	if
	:: index <= member[SENDER].snapIndex ->
		message[slot].stage = OPEN;
		message[slot].entries = 0; message[slot].commit = 0;
		message[slot].prev = 0; message[slot].prevTerm = 0; message[slot].last = 0
	:: else -> discard(slot)
	fi
}

/*
 * applier.checkpoint and transport.InstallSnapshot. Without applier.locate, applier.last
 * starts at the snapshot. The limit stands for an applier that lags behind the commit index.
 */
inline openCheckpoint() {
	if
	:: !Locate && MAX(member[SENDER].snapIndex, DELIVERED(SENDER)) < member[SENDER].applied ->
		printf("%d has no checkpoint\n", SENDER);
		discard(slot)
	:: else ->
		i = MIN(message[slot].limit, member[SENDER].applied);
		i = MAX(i, member[SENDER].snapIndex);
		NEVER(checkpointBeforeCommit, member[SENDER].commit == 0 && i > member[SENDER].snapIndex);
		message[slot].checkpoint = 1;
		message[slot].prev = i; message[slot].prevTerm = TERM_AT(SENDER, i);
		message[slot].last = i; message[slot].commit = i;
		send()
	fi
}

/* trimRequest */
inline trim() {
	if
	:: TrimToEntries -> message[slot].commit = MIN(message[slot].commit, message[slot].last)
	:: else
	fi;
	if
	:: TrimToSynced -> message[slot].commit = MIN(message[slot].commit, SYNCED(SENDER))
	:: else
	fi
}

#define BUILDING (message[slot].stage != FREE && message[slot].stage < SENT)

/* One read of hraft's setupAppendEntries, from whatever the member has by now. `next` is its nextIndex. */
inline build() {
	if
	:: message[slot].stage == READ_COMMIT ->
		message[slot].commit = member[SENDER].commit;
		message[slot].stage = READ_PREVIOUS
	:: message[slot].stage == READ_PREVIOUS ->
		i = next - 1;
		message[slot].prev = i;
		message[slot].last = i;
		syncForRead(SENDER, i);
		message[slot].prevTerm = TERM_AT(SENDER, i);
		if
		:: i == 0 || message[slot].prevTerm != 0 -> message[slot].stage = READ_ENTRIES
		:: else -> missing(i)
		fi
	:: message[slot].stage == READ_ENTRIES && message[slot].last < message[slot].limit ->
		i = message[slot].last + 1;
		syncForRead(SENDER, i);
		if
		:: HAS(SENDER, i) ->
			NEVER(messageOfTwoLogs, i > 1 && TERM_AT(SENDER, i - 1) != 0 && TERM_AT(SENDER, i - 1) != LAST_SENT_TERM(slot));
			message[slot].entries = message[slot].entries | ENTRY(i, TERM(member[SENDER].log, i));
			message[slot].last = i
		:: else -> missing(i)
		fi
	:: message[slot].stage == READ_ENTRIES && message[slot].last >= message[slot].limit ->
		trim();
		send()
	:: message[slot].stage == OPEN -> openCheckpoint()
	fi
}

/*
 * transport.sendCommits. The header, and so the term, is that of a record. The notice
 * names the committed entry; without that fix it names the record's last entry.
 */
inline notice() {
	NEVER(noticeFromEarlierTerm, message[slot].term < member[SENDER].term);
	if
	:: NameCommitted ->
		message[slot].prev = member[SENDER].applied;
		message[slot].prevTerm = TERM_AT(SENDER, member[SENDER].applied)
	:: else
	fi;
	message[slot].last = message[slot].prev;
	message[slot].commit = MIN(member[SENDER].applied, message[slot].prev);
	printf("%d builds a commit notice from a record of term %d\n", SENDER, message[slot].term);
	send()
}

/*
 * hraft's commitment. The leader counts itself, synced or not, so one voter's
 * acknowledgement of an entry of this term makes a majority of three.
 */
#define COMMITS(k) (member[message[k].sender].leads && member[message[k].sender].term == message[k].term && \
	LAST_SENT_TERM(k) == message[k].term && message[k].last > member[message[k].sender].commit)

inline commitEntries() {
	printf("%d commits entry %d\n", SENDER, message[slot].last);
	NEVER(commitBeforeSync, message[slot].last > SYNCED(SENDER));
	member[SENDER].commit = message[slot].last
}

/* Keeps the last entry of the current message in a free slot, as a REPLY or a RECORD. */
inline keep(k, kind) {
	message[k].stage = kind;
	message[k].sender = SENDER;
	message[k].term = message[slot].term;
	if
	:: kind == REPLY || !NameCommitted ->
		message[k].prev = message[slot].last;
		message[k].prevTerm = LAST_SENT_TERM(slot);
		message[k].last = message[slot].last
	:: else /* the last entry decides only when a notice is sent */
	fi
}
