// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// stream uses a raft stream as raft does: it sends requests, and opens another
// stream when this one is spent.
type stream struct {
	transport *Transport
	member    uint64
	life      time.Duration // of each certificate
	every     time.Duration // interval of requests; 0: only one
	opened    int
	broken    int // requests whose stream was closed
}

func (s *stream) open() *conn {
	near, far := net.Pipe()
	l := &conn{
		Conn: near, raw: near, member: s.member, protocol: raftProtocol, outgoing: true,
		opened: time.Now(), expires: time.Now().Add(s.life),
	}
	if s.transport.conns.add(l) != nil {
		_ = near.Close() // the transport is closed
		return nil
	}
	s.opened++
	go func() { _, _ = io.Copy(far, far) }() // echoes until it is closed
	return l
}

func (s *stream) ask(l *conn) {
	b := []byte("x")
	if _, err := l.Write(b); err != nil {
		s.broken++
		return
	}
	time.Sleep(s.every / 2) // the response takes a while
	if _, err := l.Read(b); err != nil {
		s.broken++
	}
}

func (s *stream) run(until time.Time) {
	l := s.open()
	for s.ask(l); s.every > 0 && time.Now().Before(until); s.ask(l) {
		time.Sleep(s.every / 2)
		if l.Expiring() {
			next := s.open()
			_ = l.Close() // no request is running
			l = next
		}
	}
}

// Every stream is replaced before its certificate expires, and none is closed
// while a request is running on it. Streams that raft no longer uses are closed
// too.
func TestConn_StreamsAreReplacedBeforeCertificatesExpire(t *testing.T) {
	for name, life := range map[string]time.Duration{"certificates of seconds": 4 * time.Second, "certificates of an hour": time.Hour} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := New(slog.New(slog.DiscardHandler), nil)
				d.running.Go(d.replaceConns)
				var all sync.WaitGroup
				var streams []*stream
				for member, every := range []time.Duration{100 * time.Millisecond, life / 50, life / 5, 0, life * 8 / 5} { // the last one has a request running when it should be replaced
					s := &stream{transport: d, member: uint64(member + 1), life: life, every: every}
					streams = append(streams, s)
					all.Go(func() { s.run(time.Now().Add(5 * life)) })
				}
				all.Wait()
				if n := d.conns.expired.Load(); n != 0 {
					t.Errorf("%d streams were open until their certificate expired", n)
				}
				for _, s := range streams {
					if s.broken != 0 || s.every > 0 && s.every < life && s.opened < 6 {
						t.Errorf("member %d was dialed %d times in 5 certificate lifetimes, and %d requests failed", s.member, s.opened, s.broken)
					}
				}
				if n := d.conns.count(func(l *conn) bool { return l.member == 4 }); n != 0 {
					t.Error("an unused stream is still open")
				}
				if err := d.Close(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
