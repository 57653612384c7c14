// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/internal/tlsconn"
)

// Unauthenticated clients can cause any number of refusals, so in each interval, for each
// listener and reason, the first is stored, the first few are logged, and the
// others are only counted.
const (
	refusalInterval = time.Minute
	maxRefusalLines = 10
)

// Denial is a connection or a request that a listener refused.
type Denial struct {
	Listener string // client, peer, ca, join, socket
	Reason   string // one word of a short list
	Remote   string // address
	Token    string // the beginning of the id of the token that was shown
	Message  string // "": connection refused
	Err      error
	LogOnly  bool // do not store it: the reason says nothing about who connected
}

type refusalKey struct {
	listener, reason string
	logOnly          bool
}

type refusals struct {
	mu    sync.Mutex
	count map[refusalKey]int // under mu
}

// add returns the count with this refusal.
func (r *refusals) add(k refusalKey) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.count == nil {
		r.count = map[refusalKey]int{}
	}
	r.count[k]++
	return r.count[k]
}

// reset begins an interval and returns the counts of the last one.
func (r *refusals) reset() map[refusalKey]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.count
	r.count = nil
	return last
}

// Deny records a refusal, within the bounds for what unauthenticated clients may add.
func (l *Log) Deny(ctx context.Context, d Denial) {
	n := l.refusals.add(refusalKey{d.Listener, d.Reason, d.LogOnly})
	if n > maxRefusalLines {
		return
	}
	e := l.complete(Event{
		Kind: Refuse, Message: cmp.Or(d.Message, "connection refused"),
		Listener: d.Listener, Reason: d.Reason, Remote: d.Remote, Token: d.Token, Detail: d.Err.Error(),
	})
	var advice []slog.Attr
	if d.Message == "" {
		advice = append(advice, slog.String("advice", tlsconn.DiagnoseHandshake(d.Listener, d.Reason, d.Err).Advice))
	}
	l.print(ctx, e, advice...)
	if n == 1 && !d.LogOnly {
		l.enqueue(e)
	}
}

// summarizeRefusals ends an interval, and records how many refusals it had beside the first.
func (l *Log) summarizeRefusals(ctx context.Context) {
	count := l.refusals.reset()
	keys := slices.SortedFunc(maps.Keys(count), func(x, y refusalKey) int {
		return cmp.Or(cmp.Compare(x.listener, y.listener), cmp.Compare(x.reason, y.reason))
	})
	for _, k := range keys {
		e := l.complete(Event{Kind: Refuse, Message: "further refusals", Listener: k.listener, Reason: k.reason, Count: count[k] - 1})
		if count[k] > maxRefusalLines {
			l.print(ctx, e)
		}
		if e.Count > 0 && !k.logOnly {
			l.enqueue(e)
		}
	}
}
