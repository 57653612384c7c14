// SPDX-License-Identifier: Apache-2.0

package salvage

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// Report says what a snapshot contains and lacks.
type Report struct {
	File       string
	ClusterKey string // the path of the key that decrypts the CA, or ""
	Revision   int64
	Index      uint64 // the last applied entry
	Alone      bool   // the cluster had no other member

	Unplaced  bool     // the store does not know its index, so Index is zero
	LogCut    bool     // entries after Index may be unreadable
	Compacted bool     // the history was dropped
	Lost      Keys     // left out, because their newest version may be unreadable
	Missing   []string // side tables, as sentences
	Doubts    []string // why even intact data may be stale or wrong

	Unapplied   Writes // readable entries after Index
	Unconfirmed Writes // applied entries that may not have been committed
}

// Whole reports whether the snapshot has all that the member had.
func (r *Report) Whole() bool {
	return !r.Unplaced && !r.LogCut && !r.Compacted && len(r.Missing) == 0 && len(r.Doubts) == 0 && r.Unapplied.Entries == 0
}

// String returns the report for a person.
func (r *Report) String() string {
	var b strings.Builder
	say := func(holds bool, format string, args ...any) {
		if holds {
			fmt.Fprintf(&b, format+"\n", args...)
		}
	}
	say(r.Unplaced, "Wrote %s at revision %d.", shellWord(r.File), r.Revision)
	say(!r.Unplaced, "Wrote %s at revision %d, log entry %d.", shellWord(r.File), r.Revision, r.Index)
	say(r.Whole(), "Nothing that this member had stored is missing.")
	say(!r.Whole(), "\nMISSING")
	say(len(r.Lost.Set) > 0, "- Unreadable keys, which are left out%s", r.Lost)
	say(r.Compacted, "- The history: the snapshot has only the newest version of each key.")
	say(r.Unplaced, "- The log, because the store's position in it is unreadable: any key may be stale.")
	say(r.LogCut, "- Unreadable log entries after entry %d, if there were any: any key may be stale.", r.Index)
	say(r.Unapplied.Entries > 0, "- Writes that could not be applied, so their keys may be stale: %s", r.Unapplied)
	for _, table := range r.Missing {
		say(true, "- %s", table)
	}
	for _, reason := range r.Doubts {
		say(true, "- Any key may be stale or wrong, because %s", usertext.Line(reason))
	}
	say(r.Unconfirmed.Entries > 0, "\nIncluded, but possibly never acknowledged: %s", r.Unconfirmed)
	say(!r.Alone, "\nOther members, if there are any, may have newer writes. Do not restore while their cluster runs.")
	say(!r.Whole(), "\nCompare with your newest backup, which may be more complete.")
	command := "cleatd restore " + shellWord(r.File)
	if r.ClusterKey != "" {
		command += " --cluster-key " + shellWord(r.ClusterKey)
	}
	if !r.Whole() || !r.Alone { // clients may have seen later revisions
		command += " --bump-revision 1000000000 --mark-compacted"
	}
	say(true, "\nNext, create a new cluster from the snapshot:\n  %s", command)
	say(r.ClusterKey == "", "The directory has no cluster key for the snapshot's CA. If you have exported the key, add --cluster-key FILE to keep the CA.")
	return b.String()
}

var plainWord = regexp.MustCompile(`^[\w./][\w./:@+-]*$`)

func shellWord(path string) string {
	if strings.HasPrefix(path, "-") {
		path = "./" + path
	}
	if plainWord.MatchString(path) {
		return path
	}
	return "'" + strings.ReplaceAll(usertext.Line(path), "'", `'\''`) + "'"
}

// Writes are the possible effects of log entries.
type Writes struct {
	Entries     int // with commands
	First, Last uint64
	Keys        Keys
	Other       []string // see state.Writes
}

func (w *Writes) add(s *kv.Store, e raft.Entry) {
	if len(e.Commands) == 0 {
		return
	}
	w.Entries++
	if w.First == 0 {
		w.First = e.Index
	}
	w.Last = e.Index
	for _, command := range e.Commands {
		if other := state.Writes(s, command, w.Keys.add); other != "" && !slices.Contains(w.Other, other) {
			w.Other = append(w.Other, other)
		}
	}
}

func (w Writes) String() string {
	text := fmt.Sprintf("%s from %d to %d.", english.Plural(w.Entries, "log entry", "log entries"), w.First, w.Last)
	if len(w.Other) > 0 {
		text += "\n  They change: " + strings.Join(w.Other, "; ") + "."
	}
	if len(w.Keys.Set) == 0 {
		return text + "\n  They write no keys."
	}
	return text + "\n  They write these keys" + w.Keys.String()
}

// maxRanges limits each list of keys in a report.
const maxRanges = 20

// Keys covers keys with at most maxRanges ranges.
type Keys struct {
	keyrange.Set
	widened bool // the ranges contain other keys, too
}

// add joins the two neighbours with the longest common prefix if there are too many ranges.
func (k *Keys) add(r kv.Range) {
	if i := keyrange.Of(bytes.Clone(r.Key), bytes.Clone(r.End)); !i.Empty() && !k.Covers(i) {
		k.Set = keyrange.Union(k.Set, keyrange.Set{i})
	}
	if len(k.Set) <= maxRanges {
		return
	}
	closest, longest := 0, 0
	for i := range maxRanges {
		a, b, n := k.Set[i].From, k.Set[i+1].From, 0
		for n < min(len(a), len(b)) && a[n] == b[n] {
			n++
		}
		if n > longest {
			closest, longest = i, n
		}
	}
	k.Set, k.widened = slices.Replace(k.Set, closest, closest+2, k.Set[closest].Hull(k.Set[closest+1])), true
}

// String continues a line.
func (k Keys) String() string {
	text := ":"
	if k.widened {
		text = " (too many to list; the ranges also contain other keys):"
	}
	for _, i := range k.Set {
		last, inclusive := bytes.CutSuffix(i.To, []byte{0})
		from := fmt.Sprintf("from %.200q", i.From)
		if before, exclusive := bytes.CutSuffix(i.From, []byte{0}); exclusive {
			from = fmt.Sprintf("after %.200q", before)
		} else if len(i.From) == 0 {
			from = "from the first key"
		}
		text += "\n    "
		switch {
		case i.To == nil:
			text += from + " to the last key"
		case inclusive && bytes.Equal(last, i.From):
			text += fmt.Sprintf("%.200q", last)
		case inclusive:
			text += fmt.Sprintf("%s to %.200q", from, last)
		default:
			text += fmt.Sprintf("%s and before %.200q", from, i.To)
		}
	}
	return text
}
