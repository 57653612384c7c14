/* SPDX-License-Identifier: Apache-2.0 */

/*
 * The cluster. One process picks a member and any step that it can take, so the search
 * covers every interleaving of steps. doc.go says what is modelled.
 */

#include "state.pml"
#include "storage.pml"
#include "leader.pml"
#include "follower.pml"

#define LAST_MEMBER (VOTERS - 1 + Learner)
#define MAY_DELIVER (deliveries < Deliveries)
#define FREE_SLOT   (message[0].stage == FREE -> 0 : (message[1].stage == FREE -> 1 : 2))

/* Candidates are symmetric, so member 0 wins the first election, and not with the vote of a third one. */
#define VOTES_FOR(a, b) (a != b && (newestTerm > 0 || b == 0 && (a == 1 || a >= Candidates)) && \
	(LAST_TERM(a) < LAST_TERM(b) || LAST_TERM(a) == LAST_TERM(b) && LAST_INDEX(a) <= LAST_INDEX(b)))

/* Member m wins a new term with the vote of `to`, and writes hraft's first entry. */
inline elect() {
	newestTerm++;
	printf("%d leads in term %d with the vote of %d\n", m, newestTerm, to);
	NEVER(voteBeforeRewind, member[to].rewinding);
	for (i : member[m].snapIndex + 1 .. Entries) {
		CHECK(completeness, TERM(history, i) == 0 || TERM(history, i) == TERM(member[m].log, i))
	};
	CHECK(completeness, !member[m].rewinding);
	member[to].term = newestTerm;
	member[to].leads = 0;
	member[m].term = newestTerm;
	member[m].leads = 1;
	member[m].unsynced = 0;
	dispatch(m);
	logStarted(m)
}

/* storage.Log.StoreLogs for a leader's command. */
inline propose() {
	dispatch(m);
	printf("%d appends entry %d\n", m, member[m].last);
	COUNT(commands, Commands);
	if
	:: Unsynced && !member[m].unsynced -> member[m].unsynced = member[m].last
	:: else
	fi
}

/* A step of member m that handles no message. */
inline localStep() {
	if
	:: m < Candidates && newestTerm < Terms && LAST_INDEX(m) < Entries ->
		CHOOSE(to, 0, VOTERS - 1);
		if
		:: d_step { VOTES_FOR(to, m) -> elect() }
		:: else
		fi
	:: d_step { member[m].leads && LAST_INDEX(m) < Entries && commands < Commands -> propose() }
	:: d_step { member[m].unsynced ->
		printf("%d syncs entry %d\n", m, member[m].unsynced);
		member[m].unsynced = (member[m].unsynced < member[m].last -> member[m].unsynced + 1 : 0)
	}
	:: snapshots < Snapshots && member[m].snapIndex < DELIVERED(m) ->
		CHOOSE(pick, member[m].snapIndex + 1, DELIVERED(m));
		d_step {
			printf("%d takes a snapshot at entry %d\n", m, pick);
			COUNT(snapshots, Snapshots);
			member[m].snapTerm = TERM(member[m].log, pick);
			member[m].snapIndex = pick
		}
	:: d_step { CAN_COMPACT(m) -> compact(m) }
	:: d_step { member[m].rewinding -> rewind(m) }
	:: crashes < Crashes ->
		CHOOSE(pick, member[m].snapIndex, member[m].applied);
		d_step { member[m].applied = pick; to = m; crashed = 1 }
	:: d_step { Stalls && member[m].leads && FREE_SLOT < Slots && MAY_DELIVER ->
		printf("%d begins a slow message\n", m);
		slot = FREE_SLOT;
		i = LAST_INDEX(m);
		begin(i)
	}
	fi
}

/* A step of the slow message in `slot`, other than its arrival. */
inline slowStep() {
	if
	:: BUILDING ->
		CHOOSE(next, 1, (message[slot].stage == READ_PREVIOUS -> message[slot].limit + 1 : 1));
		d_step { printf("%d continues its slow message\n", m); build() }
	:: d_step { message[slot].stage == READ_ENTRIES && message[slot].last < message[slot].limit ->
		printf("%d ends its slow message\n", m);
		trim();
		send()
	}
	:: d_step { message[slot].stage == RECORD && member[m].leads && member[m].applied > 0 -> notice() }
	:: d_step { message[slot].stage == REPLY && COMMITS(slot) -> NEVER(lateReplyCommits, true); commitEntries(); discard(slot) }
	fi
}

#define ACKNOWLEDGES (accepted && to < VOTERS && (message[slot].checkpoint || message[slot].last > message[slot].prev))

/* The reply is lost, arrives at once or arrives late. It may leave a record that stays. */
inline reply() {
	if
	:: d_step { ACKNOWLEDGES && COMMITS(slot) -> commitEntries() }
	:: d_step { ACKNOWLEDGES && COMMITS(slot) && Delays && !calm && FREE_SLOT < Slots -> pick = FREE_SLOT; keep(pick, REPLY) }
	:: d_step { accepted && Records && slot == PROMPT && !calm && FREE_SLOT < Slots -> pick = FREE_SLOT; keep(pick, RECORD) }
	:: !(calm && ACKNOWLEDGES && COMMITS(slot))
	fi
}

/* A refusal for each entry, a checkpoint, and the entries after it. */
#define ROUNDS (Entries + 2)

/* hraft's choice of nextIndex after a reply, until the follower has the whole log. */
inline advance() {
	if
	:: accepted -> next = message[slot].last + 1
	:: !accepted && message[slot].stage == SENT && !message[slot].checkpoint ->
		next = MIN(next - 1, replyLast + 1);
		next = MAX(next, 1)
	:: else
	fi;
	rounds++;
	if
	:: next > LAST_INDEX(m) || rounds == ROUNDS ->
		CHECK(progress, next > LAST_INDEX(m) && (to == VOTERS || member[m].commit == LAST_INDEX(m)));
		caughtUp = 1
	:: else
	fi;
	apply(m);
	apply(to);
	checkDurability();
	discard(slot);
	accepted = 0;
	pick = LAST_INDEX(m)
}

/*
 * Leader m sends any part of its log to `to`, or the slow message in `slot` arrives there.
 * If `calm` is set, nothing fails and hraft's loop must bring the follower up to date.
 */
inline exchange() {
	skip;
	do
	:: d_step {
			if
			:: slot == PROMPT ->
				begin(pick);
				do
				:: BUILDING -> build()
				:: else -> break
				od
			:: else
			fi; skip
		};
		if
		:: message[slot].stage == SENT && RECEIVES(to, slot) -> COUNT(deliveries, Deliveries); handle(); reply()
		:: else
		fi;
		if
		:: d_step { calm -> advance() }
		:: else
		fi;
		if
		:: calm && !caughtUp
		:: else -> break
		fi
	od; skip
}

/* The search need not continue after a check of progress. The initial state is one that it has seen. */
inline reset() {
	for (i : 0 .. VOTERS) {
		member[i].log = 0; member[i].last = 0; member[i].term = 0; member[i].applied = 0;
		member[i].snapIndex = 0; member[i].snapTerm = 0; member[i].emptyIndex = 0; member[i].emptyTerm = 0;
		member[i].unsynced = 0; member[i].lastIndex = 0; member[i].lastTerm = 0;
		member[i].commit = 0; member[i].leads = 0; member[i].rewinding = 0
	};
	discard(1);
	history = 0; newestTerm = 0; commands = 0; deliveries = 0; crashes = 0; snapshots = 0;
	calm = 0; caughtUp = 0
}

inline endStep() {
	if
	:: crashed -> restart(to)
	:: caughtUp -> reset()
	:: else
	fi;
	apply(m);
	apply(to);
	checkDurability();
	discard(PROMPT);
	for (i : 0 .. Slots - 1) { /* forget what can have no effect any more */
		if
		:: spent && i == slot || !MAY_DELIVER && message[i].stage != REPLY ||
			message[i].stage == SENT && !(Delays && (CURRENT(0, i) || CURRENT(1, i) || CURRENT(2, i) || Learner && CURRENT(VOTERS, i))) ||
			message[i].stage == REPLY && !COMMITS(i) -> discard(i)
		:: else
		fi
	};
	m = 0; to = 0; slot = 0; pick = 0; from = 0; next = 0; replyLast = 0; rounds = 0;
	accepted = 0; crashed = 0; installing = 0; spent = 0
}

#define OWNS(k) (message[k].stage != FREE && message[k].sender == m)

active proctype cluster() {
	d_step { readParameters() };
	do
	:: atomic {
		CHOOSE(m, 0, (Snapshots || Crashes -> LAST_MEMBER : VOTERS - 1));
		if
		:: localStep()
		:: OWNS(0) || OWNS(1) ->
			if
			:: OWNS(0) -> slot = 0
			:: OWNS(1) -> slot = 1
			fi;
			if
			:: message[slot].stage == SENT
			:: slowStep()
			:: else
			fi;
			if
			:: message[slot].stage == SENT ->
				CHOOSE(to, 0, LAST_MEMBER);
				if
				:: RECEIVES(to, slot) -> goto deliver
				:: else
				fi
			:: else
			fi
		:: member[m].leads && (MAY_DELIVER || FREE_SLOT == 0) ->
			CHOOSE(to, 0, LAST_MEMBER);
			if
			:: to != m && member[to].term <= member[m].term && !member[to].rewinding ->
				slot = PROMPT;
				CHOOSE(next, 1, LAST_INDEX(m) + MAY_DELIVER);
				if
				:: MAY_DELIVER -> CHOOSE(pick, next - 1, LAST_INDEX(m))
				:: next <= LAST_INDEX(m) && FREE_SLOT == 0 -> calm = 1; pick = LAST_INDEX(m)
				fi;
deliver:			exchange();
				if
				:: slot != PROMPT && Delays /* it can arrive again */
				:: spent = 1
				fi
			:: else
			fi
		:: else
		fi;
		d_step { endStep() }
	}
	od
}
