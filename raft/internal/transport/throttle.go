// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"io"
	"net"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/pace"
)

// How transfers leave room for heartbeats.
//
// Checkpoints go through a member's window, and so do larger messages while it catches up;
// package pace has the algorithm. Its probes are ordinary heartbeats, to which every version
// responds. They only repeat what hraft sends in the same term, and hraft never sees
// their responses, so they extend no lease and confirm no read.

// catchUpTimeouts is how many election timeouts a member is behind when it catches up.
const catchUpTimeouts = 2

// isCatchUp reports whether a message begins with an old entry that was committed without its
// receiver, or is of an earlier term: a leader that has restarted knows no commit index. Others
// are never throttled: clients may wait for them, and heartbeats are also late on a busy CPU,
// where a small window would only delay the writes. An entry from a clock that was ahead counts
// as old.
func (t *Transport) isCatchUp(r *hraft.AppendEntriesRequest) bool {
	if len(r.Entries) == 0 {
		return false
	}
	first := r.Entries[0]
	if first.Term == r.Term && first.Index > r.LeaderCommitIndex {
		return false
	}
	return time.Since(first.AppendedAt).Abs() > catchUpTimeouts*t.config.ElectionTimeout
}

// window returns that of a member in a term.
func (t *Transport) window(id hraft.ServerID, term uint64) (w *pace.Window) {
	t.links.with(id, term, func(l *link) {
		if l.window == nil {
			l.window = t.uplink.NewWindow()
		}
		w = l.window
	})
	return w
}

// Throttle returns a writer for a checkpoint to the member at a resolved address. It keeps
// the queues on the way short, until stop is closed. Its writes fail with [ErrDeposed] once
// this member no longer leads in the term.
func (t *Transport) Throttle(
	to io.Writer, id hraft.ServerID, address string, term uint64, stop <-chan struct{},
) *pace.Writer {
	w := t.throttle(to, id, targetAt(id, address), term, stop)
	w.Path, _ = to.(pace.Path)
	return w
}

func (t *Transport) throttle(
	to io.Writer, id hraft.ServerID, target hraft.ServerAddress, term uint64, stop <-chan struct{},
) *pace.Writer {
	probe := func(done func(time.Duration, error)) {
		started := t.streams.start(func() {
			request := &hraft.AppendEntriesRequest{RPCHeader: t.Header(), Term: term}
			done(t.heartbeat(id, target, request, new(hraft.AppendEntriesResponse)))
		})
		if !started {
			done(0, net.ErrClosed)
		}
	}
	return t.window(id, term).NewWriter(leaderWriter{to, t, term}, probe, stop)
}

// leaderWriter aborts the transfer of a leader that has stepped down. Heartbeats go on for as
// long as the transfer does, and would keep the member from voting.
type leaderWriter struct {
	to        io.Writer
	transport *Transport
	term      uint64
}

func (w leaderWriter) Write(b []byte) (int, error) {
	if r := w.transport.config.Raft(); r != nil && (r.State() != hraft.Leader || r.CurrentTerm() != w.term) {
		return 0, ErrDeposed
	}
	return w.to.Write(b)
}
