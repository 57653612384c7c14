/* SPDX-License-Identifier: Apache-2.0 */

/* The model's parameters, state and invariants. */

#define VOTERS 3 /* members 0 to 2; member 3 is the learner */
#define ANY    15 /* as a bound: no limit */
#define SLOTS  2
#define PROMPT SLOTS /* the message that is built and handled within one step */

/*
 * Parameters come from the environment, so that one compiled verifier runs every
 * search. doc.go explains them.
 */
hidden byte Terms, Entries, Candidates, Commands, Deliveries, Crashes, Snapshots, Slots;
hidden byte Learner, Unsynced, Stalls, Delays, Records;
hidden byte CheckTerm, NameCommitted, Locate, SkipSnapshotted, DeclineInstall, Rewind;
hidden byte TrimToEntries, TrimToSynced, AwaitSynced, SyncOnRead, ExpectEmpty, KeepLast;

/* The invariants. Each is a variable, so that a violation has a name. */
hidden byte agreement;    /* all members apply the same entry at an index */
hidden byte durability;   /* a majority has every applied entry on disk */
hidden byte completeness; /* a new leader has every applied entry */
hidden byte matching;     /* logs that share an entry share the one before it */
hidden byte honesty;      /* a member has on disk what it acknowledges */
hidden byte survival;     /* no member panics, stops itself or refuses to start */
hidden byte progress;     /* without further faults, a leader and any one follower catch up and commit */

#define IGNORED 2
#define CHECK(invariant, condition) invariant = (invariant == IGNORED -> IGNORED : (condition)); assert(invariant)

c_decl {
	static int parameter(const char *name, int limit) {
		const char *value = getenv(name);
		if (!value || atoi(value) < 0 || atoi(value) > limit) {
			printf("set %s to a number from 0 to %d\n", name, limit);
			exit(2);
		}
		return atoi(value);
	}
}

#define READ(name, limit) c_code { name = parameter(#name, limit); }

/* If Only names an invariant, the others are ignored. That shows what a bug leads to. */
#define SELECT(name) c_code { name = getenv("Only") && *getenv("Only") && strcmp(getenv("Only"), #name) ? IGNORED : 1; }

inline readParameters() {
	READ(Terms, 7); READ(Entries, 5); READ(Candidates, VOTERS); READ(Commands, ANY);
	READ(Deliveries, ANY); READ(Crashes, ANY); READ(Snapshots, ANY); READ(Slots, SLOTS);
	READ(Learner, 1); READ(Unsynced, 1); READ(Stalls, 1); READ(Delays, 1); READ(Records, 1);
	READ(CheckTerm, 1); READ(NameCommitted, 1); READ(Locate, 1);
	READ(SkipSnapshotted, 1); READ(DeclineInstall, 1); READ(Rewind, 1);
	READ(TrimToEntries, 1); READ(TrimToSynced, 1); READ(AwaitSynced, 1);
	READ(SyncOnRead, 1); READ(ExpectEmpty, 1); READ(KeepLast, 1);
	SELECT(agreement); SELECT(durability); SELECT(completeness); SELECT(matching);
	SELECT(honesty); SELECT(survival); SELECT(progress)
}

/*
 * NEVER claims that a situation is unreachable. The search reports the first
 * counterexample and continues, so one search refutes all claims and checks the invariants.
 */
#define NEVER(claim, condition) \
	if \
	:: condition -> c_code { static int refuted; if (!refuted) printf("refuted: %s\n", #claim); refuted = 1; } \
	:: else \
	fi

/* An entry is its index and term. A log has three bits for the term at each index; 0: no entry. */
#define TERM(log, index)        (((log) >> (3 * (index))) & 7)
#define ENTRY(index, term)      ((term) << (3 * (index)))
#define BEFORE(log, index)      ((log) & ((1 << (3 * (index))) - 1))
#define AFTER(log, index)       ((log) - BEFORE(log, (index) + 1))
#define MIN(a, b)               ((a) < (b) -> (a) : (b))
#define MAX(a, b)               ((a) > (b) -> (a) : (b))

typedef Member {
	/* On disk. */
	unsigned log : 18;
	unsigned last : 3;       /* storage.Log.LastIndex */
	unsigned term : 3;
	unsigned snapIndex : 3;
	unsigned snapTerm : 3;
	unsigned emptyIndex : 3; /* the file "installed"; 0: there is none */
	unsigned emptyTerm : 3;
	unsigned applied : 3;    /* by the machine; a crash can lower it to snapIndex */

	/* In memory. */
	unsigned unsynced : 3;   /* the oldest entry that a crash would lose; 0: none */
	unsigned lastIndex : 3;  /* hraft's lastLogIndex, which can differ from last */
	unsigned lastTerm : 3;
	unsigned commit : 3;
	unsigned leads : 1;
	unsigned rewinding : 1   /* rewindLastIndex is due, and holds logSlot */
}

Member member[VOTERS + 1];

#define HAS(m, index)   (TERM(member[m].log, index) != 0)
#define SYNCED(m)       (member[m].unsynced -> member[m].unsynced - 1 : 7)
#define TERM_AT(m, i)   ((i) == member[m].snapIndex -> member[m].snapTerm : TERM(member[m].log, i))
#define DURABLE(m, index, term) \
	((index) <= member[m].snapIndex || TERM(member[m].log, index) == (term) && (index) <= SYNCED(m))

/* hraft's getLastEntry. */
#define LAST_INDEX(m)   MAX(member[m].lastIndex, member[m].snapIndex)
#define LAST_TERM(m)    (member[m].lastIndex >= member[m].snapIndex -> member[m].lastTerm : member[m].snapTerm)

/* The last entry that hraft has passed to the applier since the start, and that is synced. */
#define DELIVERED(m)    MIN(member[m].commit, (AwaitSynced -> SYNCED(m) : 7))

/* The stages of a message. Its goroutine runs the first four, and dies with its member. */
#define FREE          0
#define READ_COMMIT   1
#define READ_PREVIOUS 2
#define READ_ENTRIES  3
#define OPEN          4 /* the log lacks an entry: a checkpoint follows */
#define SENT          5 /* it can arrive at any member, any number of times */
#define REPLY         6 /* a voter's acknowledgement is in flight */
#define RECORD        7 /* what transport.followers keeps of an accepted message */

typedef Message {
	unsigned entries : 18;
	unsigned stage : 3;
	unsigned sender : 2;
	unsigned term : 3;
	unsigned prev : 3;
	unsigned checkpoint : 1; /* an InstallSnapshot, up to prev */
	unsigned prevTerm : 3;
	unsigned last : 3;       /* of the entries; prev if there are none */
	unsigned limit : 3;      /* replicateTo's lastIndex */
	unsigned commit : 3
}

Message message[SLOTS + 1];

#define LAST_SENT_TERM(k) \
	(message[k].last > message[k].prev -> TERM(message[k].entries, message[k].last) : message[k].prevTerm)

inline discard(k) {
	message[k].entries = 0; message[k].stage = FREE; message[k].sender = 0; message[k].term = 0;
	message[k].prev = 0; message[k].checkpoint = 0; message[k].prevTerm = 0;
	message[k].last = 0; message[k].limit = 0; message[k].commit = 0
}

unsigned history : 18;   /* every entry that any member has applied */
unsigned newestTerm : 3;

/* How much of each bound is used. */
unsigned commands : 4;
unsigned deliveries : 4;
unsigned crashes : 4;
unsigned snapshots : 4;

#define COUNT(used, bound) used = used + (bound != ANY)

/* Variables of one step. They are zero between steps. */
unsigned m : 2;          /* the member that acts */
unsigned to : 2;         /* the member that handles a message */
unsigned slot : 2;
unsigned pick : 3;
unsigned from : 3;       /* the first entry that the receiver stores; 0: none */
unsigned next : 3;       /* hraft's nextIndex */
unsigned replyLast : 3;
unsigned rounds : 4;
bit accepted, crashed, installing, calm, caughtUp, spent;

/* Variables of one d_step. */
hidden byte i, j, prevIndex, entryTerm;

#define CHOOSE(variable, low, high) \
	variable = low; \
	do \
	:: variable < high -> variable++ \
	:: break \
	od; skip /* a break may not lead into a d_step */

inline checkDurability() {
	i = 1;
	do
	:: TERM(history, i) != 0 ->
		j = TERM(history, i);
		CHECK(durability, DURABLE(0, i, j) + DURABLE(1, i, j) + DURABLE(2, i, j) >= 2);
		i++
	:: else -> break
	od; skip
}

inline checkMatching(a, index) {
	for (j : 0 .. VOTERS) {
		CHECK(matching, TERM(member[j].log, index) != TERM(member[a].log, index) ||
			TERM_AT(j, index - 1) == 0 || TERM_AT(a, index - 1) == 0 ||
			TERM_AT(j, index - 1) == TERM_AT(a, index - 1))
	}; skip
}
