// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"errors"
	"io"
	"slices"
	"text/template"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A template asks for one key at a time, and each read is a round trip. So after a few of them, the
// view rehearses the template: it executes it without output, with a placeholder for each key that
// it lacks. It then reads those keys in transactions, at its own revision. Reading their folder
// instead would need a permission for all of it, and the folder may be huge.
//
// A rehearsal is only a guess, because a placeholder can lead the template into another branch, or
// make it fail. That never changes the result: the real execution sees only what the store has
// returned, reads alone what the guess has missed, and watches only the keys that it has asked for.
// For the same reason, errors of a rehearsal and of its transactions are ignored.
const (
	// firstRehearsal is the number of single reads before a rehearsal. It doubles each time, so
	// rehearsals that guess badly stay few.
	firstRehearsal = 8
	// guessesPerRead bounds the placeholders of a rehearsal by the reads of the real execution.
	// Repeated keys count, because placeholders can lead a recursive template into a cycle.
	guessesPerRead = 16
	// batchKeys is the default of max-txn-ops.
	batchKeys = 128
	// placeholder is also a number, a divisor and a boolean.
	placeholder = "1"
)

var errRehearsalOver = errors.New("render: the rehearsal cannot continue")

type readAhead struct {
	template      *template.Template // that is being executed
	pairs         map[string][]Pair  // by key; empty if the key does not exist
	singles, next int                // the single reads so far, and at the next rehearsal
	rehearsing    bool               // this is the view of a rehearsal
	guesses       []string           // the key of each placeholder that it has returned
}

// fetchAhead reports false if the caller has to read the key itself.
func (v *view) fetchAhead(ctx context.Context, key string) ([]Pair, bool) {
	a := &v.ahead
	if _, known := a.pairs[key]; !known && a.singles >= max(a.next, firstRehearsal) && v.revision != 0 {
		a.next = 2 * a.singles
		v.fetchAll(ctx, v.guessKeys(ctx))
	}
	pairs, known := a.pairs[key]
	if !known {
		a.singles++
	}
	return pairs, known
}

// guessKeys rehearses the template, and returns the keys that were missing.
func (v *view) guessKeys(ctx context.Context) []string {
	ctx, cancel := context.WithCancel(ctx)
	cancel() // a rehearsal must not send DNS queries
	stage := *v
	stage.notes, stage.ahead.rehearsing = nil, true
	if t, err := v.ahead.template.Clone(); err == nil {
		_ = t.Funcs(functions(ctx, &stage)).Execute(io.Discard, nil) // the keys up to an error are still useful
	}
	slices.Sort(stage.ahead.guesses)
	return slices.Compact(stage.ahead.guesses)
}

// rehearse is read for a rehearsal. It stops at a prefix, because one that is made of a
// placeholder could have any number of keys.
func (v *view) rehearse(r keyRange) ([]Pair, error) {
	if r.end != "" || len(v.ahead.guesses) >= guessesPerRead*len(v.pairs) {
		return nil, errRehearsalOver
	}
	if pairs, known := v.ahead.pairs[r.key]; known {
		return pairs, nil
	}
	if r.optional { // the user may lack the permission, which would fail a whole transaction
		return nil, nil
	}
	v.ahead.guesses = append(v.ahead.guesses, r.key)
	return []Pair{{r.key, placeholder}}, nil
}

// fetchAll reads keys ahead until a transaction fails.
func (v *view) fetchAll(ctx context.Context, keys []string) {
	if v.ahead.pairs == nil {
		v.ahead.pairs = map[string][]Pair{}
	}
	for batch := range slices.Chunk(keys, batchKeys) {
		gets := make([]clientv3.Op, len(batch))
		for i, key := range batch {
			gets[i] = clientv3.OpGet(key, clientv3.WithRev(v.revision))
		}
		ctx, cancel := context.WithTimeout(ctx, v.timeout)
		response, err := v.store.Txn(ctx).Then(gets...).Commit()
		cancel()
		if err != nil || len(response.Responses) != len(batch) {
			return
		}
		for i, each := range response.Responses {
			v.ahead.pairs[batch[i]] = pairsOf(each.GetResponseRange().GetKvs())
		}
	}
}
