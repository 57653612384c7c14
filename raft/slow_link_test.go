// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// slowUplink is a Network whose streams and checkpoints share one queue, once it is slow.
// As with TCP, a transfer fills the queue unless its sender holds back.
type slowUplink struct {
	Network

	mu   sync.Mutex // protects what follows
	slow bool
	free time.Time // when the queue is empty
}

const (
	uplinkByteTime = time.Microsecond
	uplinkDelay    = 30 * time.Millisecond
	uplinkQueue    = 800 * time.Millisecond
	packetBytes    = 4 << 10
)

// enqueue returns when a packet arrives, and when its sender may go on.
func (u *slowUplink) enqueue(bytes int) (arrives, accepted time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.slow {
		return time.Time{}, time.Time{}
	}
	u.free = time.Now().Add(max(time.Until(u.free), 0) + time.Duration(bytes)*uplinkByteTime)
	return u.free.Add(uplinkDelay), u.free.Add(-uplinkQueue)
}

func (u *slowUplink) slowDown() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.slow = true
}

// queuedWriter passes each packet on when it has arrived.
type queuedWriter struct {
	uplink    *slowUplink
	to        io.Writer
	delivered chan struct{} // closed after the last packet; nil before the first
}

func (w *queuedWriter) Write(b []byte) (int, error) {
	for packet := range slices.Chunk(slices.Clone(b), packetBytes) {
		arrives, accepted := w.uplink.enqueue(len(packet))
		previous, delivered := w.delivered, make(chan struct{})
		w.delivered = delivered
		time.AfterFunc(time.Until(arrives), func() {
			defer close(delivered)
			if previous != nil {
				<-previous
			}
			_, _ = w.to.Write(packet) // the sender misses the response
		})
		<-time.After(time.Until(accepted))
	}
	return len(b), nil
}

type queuedConn struct {
	net.Conn
	out *queuedWriter
}

func (c queuedConn) Write(b []byte) (int, error) { return c.out.Write(b) }

func (u *slowUplink) Dial(ctx context.Context, member uint64, address string) (net.Conn, error) {
	c, err := u.Network.Dial(ctx, member, address)
	if err != nil {
		return nil, err
	}
	return queuedConn{c, &queuedWriter{uplink: u, to: c}}, nil
}

type queuedCheckpoint struct {
	uplink *slowUplink
	state  io.WriterTo
}

func (c queuedCheckpoint) WriteTo(to io.Writer) (int64, error) {
	w := &queuedWriter{uplink: c.uplink, to: to}
	packets := bufio.NewWriterSize(w, packetBytes)
	n, err := c.state.WriteTo(packets)
	_ = packets.Flush() // w does not fail
	if w.delivered != nil {
		<-w.delivered
	}
	return n, err
}

func (u *slowUplink) SendCheckpoint(ctx context.Context, member uint64, address string, state io.WriterTo) error {
	return u.Network.SendCheckpoint(ctx, member, address, queuedCheckpoint{u, state})
}

// behindSlowUplink returns two voters, whose leader has 3 MB and then a slow uplink.
func behindSlowUplink(t *testing.T, with func(*Config)) (*cluster, *member) {
	c := &cluster{testNetwork: newTestNetwork(), t: t, dir: t.TempDir(), members: map[uint64]*member{}}
	c.with = func(o *Config) { o.ElectionTimeout = defaultElectionTimeout; with(o) }
	t.Cleanup(func() { <-time.After(time.Hour) }) // packets in flight must leave the bubble

	h := c.listen(1, address(1))
	uplink := &slowUplink{Network: h}
	leader := open(t, t.TempDir(), c.with, func(o *Config) { o.Member, o.Address, o.Network = 1, address(1), uplink })
	h.serve(leader.Node)
	c.members[1] = leader
	c.join(2)
	c.promote(2)
	for i := range 3 {
		leader.write(t, fmt.Sprint(i, strings.Repeat("x", 1e6)))
	}
	uplink.slowDown()
	return c, leader
}

func TestThrottle_KeepsTheLeaderWhileMembersCatchUp(t *testing.T) {
	for name, test := range map[string]struct {
		checkpoint bool
		learners   []uint64
	}{
		"from the log":              {false, []uint64{3}},
		"from a checkpoint":         {true, []uint64{3}},
		"three from the log":        {false, []uint64{3, 4, 5}},
		"two from their checkpoint": {true, []uint64{3, 4}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c, leader := behindSlowUplink(t, func(o *Config) {
					if test.checkpoint {
						smallLog(o)
					}
				})
				if test.checkpoint {
					truncateLog(t, leader, leader.Status().Last)
				}
				term := leader.Status().Term
				for _, id := range test.learners {
					c.join(id)
				}
				leader.write(t, "meanwhile")
				for _, id := range test.learners {
					eventually(t, func() error {
						if now := leader.Status().Term; now != term {
							t.Fatalf("the term has risen from %d to %d", term, now)
						}
						if got, want := c.members[id].Status().Applied, leader.Status().Applied; got < want {
							return fmt.Errorf("member %d has applied entry %d, want %d", id, got, want)
						}
						return nil
					})
					if got := c.members[id].installedTimes(); (got > 0) != test.checkpoint {
						t.Errorf("member %d has installed %d checkpoints", id, got)
					}
				}
			})
		})
	}
}
