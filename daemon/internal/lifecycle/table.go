// SPDX-License-Identifier: Apache-2.0

package lifecycle

// Row describes a state. When, Serves and WayOut are Markdown for the reference.
type Row struct {
	Name   string
	mode   mode
	status string

	// holds is nil if it takes more than Facts to find the state, such as the open store or
	// log. The step of the start that finds it returns State.Errorf.
	holds func(Facts) bool

	When, Serves, WayOut string
}

// mode is what cleatd does in a state.
type mode int

const (
	refuse    mode = iota // it exits with code 2
	finish                // it completes the change of the directory, and looks again
	forward               // it runs an agent
	replicate             // it runs a member
	repair                // it replaces the member by a new one
	isolate               // it runs a member without connections to the others
	salvage               // likewise, and the member applies its whole log, committed or not
)

const supersededStatus = "superseded by a recovery, see cleatctl status"

// Table has all states, in the order of their precedence.
var Table = [...]Row{
	Foreign: {
		Name: "foreign", mode: refuse,
		When:   "There is no `member.json`, but a file of another program, such as etcd's data.",
		WayOut: "Choose an empty `data-dir`.",
	},
	LoggedOut: {
		Name: "logged out", mode: forward, status: "agent, logged out", holds: func(f Facts) bool { return f.LoggedOut },
		When:   "`agent/` has no `agent.json`, or one that names nobody, and the machine is not joining.",
		Serves: "status, login and join",
		WayOut: "Run `cleatctl login --agent`, or join a cluster.",
	},
	Agent: {
		Name: "agent", mode: forward, status: "agent of", holds: func(f Facts) bool { return f.Agent },
		When:   "`agent/` exists, and the machine is not joining.",
		Serves: "etcd's API, which it forwards to a member",
	},
	Joining: {
		Name: "joining", mode: finish, holds: func(f Facts) bool { return f.Joining },
		When:   "`joining/` has the identity from a cluster that has admitted the machine.",
		Serves: "nothing until it has moved the former member to `kept/`",
	},
	Restoring: {
		Name: "restoring", mode: refuse, holds: func(f Facts) bool { return f.Restoring },
		When:   "`restoring` exists without `member.json`: a restore was interrupted.",
		WayOut: "Repeat [the restore](../operate/restore.md), or run `cleatd join`.",
	},
	Orphaned: {
		Name: "orphaned", mode: refuse, holds: func(f Facts) bool { return f.Orphan != "" },
		When: "`state/`, `raft/` or `pki/` exists without `member.json`.",
		WayOut: "Run `cleatd join` or `cleatd restore`, which move the data to `kept/`. " +
			"`cleatd salvage` saves it as a snapshot.",
	},
	TooNew: {
		Name: "too new", mode: refuse,
		When:   "`member.json` has a newer format. A newer store or log is found when it is opened.",
		WayOut: "Install a newer cleatd.",
	},
	RemovedRecovering: {
		Name: "removed, recovering", mode: refuse, holds: func(f Facts) bool { return f.Removed && f.RemovalSuspended },
		When:   "The recovery of a removed member was interrupted. It may have the last copy, so it does not rejoin.",
		WayOut: "Repeat `cleatd recover --force-new-cluster`, or run `cleatd join`.",
	},
	Repairing: {
		Name:   "repairing",
		mode:   repair,
		status: "corrupt, waiting for its repair",
		holds:  func(f Facts) bool { return f.Removed && f.RepairToken },
		When: "`removed` exists, and `repair` has a join token: the cluster has removed a corrupt member at its request. " +
			"Before that, a member whose log is missing or that is corrupt runs in the same way while it asks, " +
			"unless it has no other member, `repairs-per-day` is 0, or it is superseded, salvaging or recovering.",
		Serves: "metrics and `/livez`; `cleatctl status` says what it waits for",
	},
	Removed: {
		Name: "removed", mode: refuse, holds: func(f Facts) bool { return f.Removed },
		When: "`removed` exists: the cluster has removed the member.",
		WayOut: "Run `cleatd join` with the arguments that `cleatctl invite` prints on a member. " +
			"A running member exits at its removal. " +
			"With `on-removal = \"rejoin\"`, `join` and a cluster token, its next start joins by itself. " +
			"A member that was exchanged for its silence does so at once, whatever `on-removal` says.",
	},
	Outdated: {
		Name: "outdated", mode: refuse, holds: func(f Facts) bool { return f.Outdated && !f.Blank },
		When: "`outdated` exists: the directory is a clone or an old copy, " +
			"or the member has applied another history than its cluster.",
		WayOut: "Follow the message, which tells [these cases](../operate/recover.md) apart.",
	},
	LogMissing: {
		Name: "log missing", mode: refuse, holds: func(f Facts) bool { return f.LogMissing },
		When:   "`raft/` has no log, but `started` or a founder's certificates show that it had one.",
		WayOut: "A member of a cluster repairs itself. Otherwise run `cleatd salvage`, then `cleatd restore`.",
	},
	Corrupt: {
		Name: "corrupt", mode: refuse,
		When: "`state/CORRUPT` exists without `state/SALVAGE`, or a file fails its check when it is opened.",
		WayOut: "A member of a cluster [repairs itself](../operate/recover.md). " +
			"Otherwise run `cleatd salvage`, then `cleatd restore`.",
	},
	Recovering: {
		Name: "recovering", mode: refuse,
		When: "A recovery was interrupted: `raft/recovering` exists without `state/SALVAGE`, " +
			"or the store has another cluster ID than `member.json`.",
		WayOut: "Repeat `cleatd recover --force-new-cluster`.",
	},
	SupersededAlone: {
		Name: "superseded, only voter", mode: refuse,
		When:   "`superseded` exists, and the member would need no other one to accept writes.",
		WayOut: "Run `cleatd join` with the arguments that `cleatctl invite` prints in the new cluster.",
	},
	Yielded: {
		Name:   "yielded",
		mode:   salvage,
		status: "yielded to another restored member, see cleatctl status",
		holds:  func(f Facts) bool { return f.Yielded },
		When:   "`superseded` says that a backup of the same cluster was also restored on another machine, which serves.",
		Serves: "serializable reads and snapshots, on its Unix socket only",
		WayOut: "Join that cluster with `--discard`. " +
			"If this machine has the better backup, stop both, and repeat [the restore](../operate/restore.md) here.",
	},
	SupersededSalvaging: {
		Name:   "superseded, salvaging",
		mode:   salvage,
		status: supersededStatus,
		holds:  func(f Facts) bool { return f.Superseded != "" && f.Salvage },
		When:   "Both `superseded` and `state/SALVAGE` exist.",
		Serves: "serializable reads and snapshots",
		WayOut: "Stop cleatd, save the data with `cleatd salvage`, and join the new cluster with `cleatd join`.",
	},
	Salvaging: {
		Name:   "salvaging",
		mode:   salvage,
		status: "salvaging, only serializable reads and snapshots are served",
		holds:  func(f Facts) bool { return f.Salvage },
		When:   "`state/SALVAGE` exists.",
		Serves: "serializable reads and snapshots",
		WayOut: "Stop cleatd, [save the data](../operate/recover.md) with `cleatd salvage`, " +
			"and run `cleatd restore` or `cleatd join`.",
	},
	Superseded: {
		Name: "superseded", mode: isolate, status: supersededStatus, holds: func(f Facts) bool { return f.Superseded != "" },
		When:   "`superseded` exists: another member of its cluster was [recovered](../operate/recover.md) as a new cluster.",
		Serves: "serializable reads, but no writes: it connects to no other member",
		WayOut: "Join the new cluster with `--discard`, which keeps the data in `kept/`.",
	},
	Wiped: {
		Name:   "wiped",
		mode:   isolate,
		status: "another cluster expects its member here, see cleatctl status",
		holds:  func(f Facts) bool { return f.Wiped != "" },
		When: "`wiped` exists: the machine had just founded a cluster when " +
			"[another one dialed it](../operate/members.md#a-machine-that-has-lost-its-data) for one of its members, " +
			"or responded at an address in `join`.",
		Serves: "no data; status and the ways out on its Unix socket, and metrics",
		WayOut: "[Join](../operate/recover.md#replace-a-member) that cluster, " +
			"or [restore](../operate/restore.md) its backup. " +
			"`cleatctl recover --force-new-cluster` keeps the new cluster instead.",
	},
	New: {
		Name: "new", mode: replicate, holds: func(f Facts) bool { return f.Blank },
		When:   "The directory is missing or empty, or nothing has run in it yet.",
		Serves: "everything, once it has founded a cluster or joined the one in `join`",
	},
	Active: {
		Name: "active", mode: replicate, holds: func(Facts) bool { return true },
		When: "None of the above applies.",
		Serves: "everything; without a quorum, no writes and no linearizable reads; " +
			"after a crash or a join, no data until it has [caught up](consistency.md#after-a-crash-without-a-quorum)",
	},
}

// Transition is a change of the data directory.
type Transition struct {
	Event string // Markdown
	From  []State
	To    State
}

// Transitions has the changes that cleatd makes, and those by hand that earlier manuals asked for.
var Transitions = []Transition{
	{"the first start founds a cluster", []State{New}, Active},
	{
		"a cluster admits the machine",
		[]State{
			New, Active, Superseded, Salvaging, SupersededSalvaging, Yielded, Wiped, Removed, Repairing, Agent, LoggedOut,
		},
		Joining,
	},
	{"`cleatd join`", []State{Removed, Outdated, LogMissing, Corrupt, SupersededAlone}, Joining},
	{"cleatd moves the new identity into place", []State{Joining}, Active},
	{
		"`cleatctl login --agent`",
		[]State{New, Active, Superseded, Salvaging, SupersededSalvaging, Yielded, Wiped, LoggedOut},
		Agent,
	},
	{"`cleatctl logout --agent`", []State{Agent}, LoggedOut},
	{"`cleatctl logout --agent --new-cluster`", []State{Agent, LoggedOut}, New},
	{"the cluster removes the member", []State{Active}, Removed},
	{"the cluster removes a corrupt member at its request", []State{Active, LogMissing, Corrupt}, Repairing},
	{"the member finds that it is a copy, or has diverged", []State{Active}, Outdated},
	{"the member finds one that was recovered without it", []State{Active}, Superseded},
	{"a restored member finds another restore of its cluster", []State{Active}, Yielded},
	{"a member that has just founded its cluster finds another one", []State{Active}, Wiped},
	{"the first member in `join` finds that all others are new", []State{Wiped}, Active},
	{"an administrator deletes `superseded`, to keep the old cluster", []State{Superseded}, Active},
	{"the store finds a corrupt block", []State{Active, Superseded}, Corrupt},
	{"an administrator renames `state/CORRUPT` to `state/SALVAGE`", []State{Corrupt}, Salvaging},
	{"a recovery begins", []State{Active, Superseded, SupersededAlone, Wiped}, Recovering},
	{"a recovery begins", []State{Removed}, RemovedRecovering},
	{"a recovery finishes", []State{Recovering, RemovedRecovering}, Active},
	{"`cleatd recover --force-new-cluster`; the state holds until it finishes", []State{Outdated}, Active},
	{"a restore begins", []State{New}, Restoring},
	{"a restore finishes", []State{Restoring}, Active},
}
