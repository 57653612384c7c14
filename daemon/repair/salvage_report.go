// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// SalvageReport says what a snapshot contains and lacks.
type SalvageReport struct {
	File       string
	ClusterKey string // the path of the key that decrypts the CA, or ""
	Revision   int64
	Index      uint64 // the last applied entry
	Alone      bool   // the cluster certainly had no other member
	Kept       bool   // the data is a former member's, so its machine may now be in a healthy cluster

	Unplaced  bool         // the store's applied index is unreadable, so the log was not applied and Index is zero
	LogCut    bool         // the log may have had entries after Index that are missing or unreadable
	Compacted bool         // a version of some key is unreadable, so only the newest versions were kept
	Lost      SalvagedKeys // left out, because their newest version may be unreadable; only with Compacted
	Missing   []string     // the unreadable tables beside the keys, such as that of leases, as sentences
	Doubts    []string     // why even intact data may be stale or wrong

	Unapplied   SalvagedWrites // readable entries after Index
	Unconfirmed SalvagedWrites // applied entries that may not have been committed
}

// Whole reports whether the snapshot has all that the member had, and nothing casts doubt on that.
func (r *SalvageReport) Whole() bool {
	storeIsComplete := !r.Compacted && len(r.Missing) == 0
	logIsApplied := !r.Unplaced && !r.LogCut && r.Unapplied.Entries == 0
	return storeIsComplete && logIsApplied && len(r.Doubts) == 0
}

// String returns the report for a person.
func (r *SalvageReport) String() string {
	var text lines
	if r.Unplaced {
		text.add("Wrote %s at revision %d.", shellWord(r.File), r.Revision)
	} else {
		text.add("Wrote %s at revision %d, log entry %d.", shellWord(r.File), r.Revision, r.Index)
	}
	if r.Whole() {
		text.add("Nothing that this member had stored is missing.")
	} else {
		text.add("\nMISSING")
	}
	r.listLosses(&text)
	if r.Unconfirmed.Entries > 0 {
		text.add("\nIncluded, but possibly never acknowledged: %s", r.Unconfirmed)
	}
	if !r.Alone && !r.Kept {
		text.add("\nOther members, if there are any, may have newer writes. Do not restore while their cluster runs.")
	}
	if !r.Whole() {
		text.add("\nCompare with your newest backup, which may be more complete.")
	}
	next := "Next, create a new cluster from the snapshot"
	if r.Kept {
		text.add("\nThis is a former member's data. To get keys from it, restore the snapshot on a spare machine, " +
			"and use cleatctl export there:\n  cleatd restore FILE")
		next = "Only if no member of the cluster is left, create a new cluster from the snapshot"
	}
	text.add("\n%s:\n  %s", next, r.restoreCommand())
	if r.ClusterKey == "" {
		text.add("The directory has no cluster key for the snapshot's CA. " +
			"If you have exported the key, add --cluster-key FILE to keep the CA.")
	}
	return text.String()
}

func (r *SalvageReport) listLosses(text *lines) {
	if len(r.Lost.Set) > 0 {
		text.add("- Unreadable keys, which are left out%s", r.Lost)
	}
	if r.Compacted {
		text.add("- The history: the snapshot has only the newest version of each key.")
	}
	if r.Unplaced {
		text.add("- The log, because the store's position in it is unreadable: any key may be stale.")
	}
	if r.LogCut {
		text.add("- Unreadable log entries after entry %d, if there were any: any key may be stale.", r.Index)
	}
	if r.Unapplied.Entries > 0 {
		text.add("- Writes that could not be applied, so their keys may be stale: %s", r.Unapplied)
	}
	for _, table := range r.Missing {
		text.add("- %s", table)
	}
	for _, reason := range r.Doubts {
		text.add("- Any key may be stale or wrong, because %s", usertext.Line(reason))
	}
}

// restoreCommand returns the command that restores the snapshot.
func (r *SalvageReport) restoreCommand() string {
	command := "cleatd restore " + shellWord(r.File)
	if r.ClusterKey != "" {
		command += " --cluster-key " + shellWord(r.ClusterKey)
	}
	return command
}

type lines struct{ strings.Builder }

func (l *lines) add(format string, args ...any) {
	fmt.Fprintf(&l.Builder, format, args...)
	l.WriteByte('\n')
}

var plainWord = regexp.MustCompile(`^[\w./][\w./:@+-]*$`)

// shellWord quotes a path for a shell, and keeps it from looking like a flag.
func shellWord(path string) string {
	if strings.HasPrefix(path, "-") {
		path = "./" + path
	}
	if plainWord.MatchString(path) {
		return path
	}
	return "'" + strings.ReplaceAll(usertext.Line(path), "'", `'\''`) + "'"
}

// SalvagedWrites are the possible effects of log entries.
type SalvagedWrites struct {
	Entries     int    // how many have commands
	First, Last uint64 // the indexes of those
	Keys        SalvagedKeys
	Other       []string // what they change beside keys; see state.Writes
}

func (w *SalvagedWrites) add(s *kv.Store, e raft.Entry) {
	if len(e.Commands) == 0 {
		return
	}
	w.Entries++
	if w.First == 0 {
		w.First = e.Index
	}
	w.Last = e.Index
	for _, command := range e.Commands {
		other := state.Writes(s, command, w.Keys.add)
		if other != "" && !slices.Contains(w.Other, other) {
			w.Other = append(w.Other, other)
		}
	}
}

// String continues a line of the report.
func (w SalvagedWrites) String() string {
	text := fmt.Sprintf("%s from %d to %d.", english.Plural(w.Entries, "log entry", "log entries"), w.First, w.Last)
	if len(w.Other) > 0 {
		text += "\n  They change: " + strings.Join(w.Other, "; ") + "."
	}
	if len(w.Keys.Set) == 0 {
		return text + "\n  They write no keys."
	}
	return text + "\n  They write these keys" + w.Keys.String()
}
