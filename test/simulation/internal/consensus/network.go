// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft"
)

// Kind is a kind of request between members.
type Kind int

// Elections include pre-votes and the order to start one.
const (
	Heartbeat Kind = iota
	CommitNotice
	Entries
	Election
	Checkpoint
	Installation
	Call
)

// Exchange is a request that is about to be sent, or that has taken effect and whose
// sender has no response yet.
type Exchange struct {
	Kind     Kind
	Unsent   bool
	To       uint64 // the receiver of an unsent one
	Proposal bool   // an unsent call that forwards commands
	// Repeat delivers the request again, also to a later start of its receiver, and does
	// not block. It is nil for an unsent one, and for a call that cleat never repeats.
	Repeat func()
}

// Fate is what happens to the unsent request, or to the response. The zero value passes it on.
type Fate struct {
	Held <-chan struct{} // if set, the message waits until it is closed
	Lost bool            // the sender then gets an error instead
}

var errLost = errors.New("the simulator has lost a message")

// repeatTimeout limits a repeated call or checkpoint, for which nobody waits.
const repeatTimeout = 5 * time.Second

// callPropose is the kind of a call that forwards commands (raft/calls.go).
const callPropose = 1

// unrepeatable are the calls that propose, change the configuration, transfer the
// leadership, or carry a request of package daemon (raft/calls.go).
var unrepeatable = []byte{callPropose, 6, 7, 8}

type network struct {
	raft.Network
	member *Member

	accepting sync.Once
	accepted  chan acceptance
	repeated  chan net.Conn
	closing   sync.Once
	closed    chan struct{} // closed by Close
}

type acceptance struct {
	conn net.Conn
	err  error
}

func newNetwork(m *Member, inner raft.Network) *network {
	return &network{Network: inner, member: m, accepted: make(chan acceptance), repeated: make(chan net.Conn, 64), closed: make(chan struct{})}
}

func (n *network) Dial(ctx context.Context, member uint64, address string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, member, address)
	if err != nil {
		return nil, err
	}
	return &outgoing{Conn: c, network: n, to: member}, nil
}

func (n *network) Accept() (net.Conn, error) {
	n.accepting.Do(func() { go n.acceptAll() })
	select {
	case a := <-n.accepted:
		if a.err != nil {
			return nil, a.err
		}
		return &incoming{Conn: a.conn, network: n}, nil
	case c := <-n.repeated:
		return &incoming{Conn: c, network: n, repeated: true}, nil
	case <-n.closed:
		return nil, net.ErrClosed
	}
}

func (n *network) acceptAll() {
	for {
		c, err := n.Network.Accept()
		select {
		case n.accepted <- acceptance{c, err}:
		case <-n.closed:
			if err == nil {
				_ = c.Close() // nothing was read from it
			}
			return
		}
	}
}

func (n *network) Call(ctx context.Context, member uint64, address string, request []byte) ([]byte, error) {
	if err := n.intercept(ctx, Exchange{Kind: Call, Unsent: true, To: member, Proposal: request[1] == callPropose}); err != nil {
		return nil, err
	}
	response, err := n.Network.Call(ctx, member, address, request)
	if err != nil {
		return nil, err
	}
	e := Exchange{Kind: Call}
	if !slices.Contains(unrepeatable, request[1]) {
		e.Repeat = n.repeater(func(ctx context.Context) { _, _ = n.Network.Call(ctx, member, address, request) }) // it may fail
	}
	if err := n.intercept(ctx, e); err != nil {
		return nil, err
	}
	return response, nil
}

func (n *network) SendCheckpoint(ctx context.Context, member uint64, address string, state io.WriterTo) error {
	if err := n.intercept(ctx, Exchange{Kind: Checkpoint, Unsent: true, To: member}); err != nil {
		return err
	}
	sent := &recording{from: state, sender: n.member}
	if err := n.Network.SendCheckpoint(ctx, member, address, sent); err != nil {
		return err
	}
	to := n.member.history.past(member)
	to.received = delivery{n.member.ID, sent.copy.Bytes()}
	to.checkpoint = n.repeater(func(ctx context.Context) {
		err := n.Network.SendCheckpoint(ctx, member, address, bytes.NewReader(sent.copy.Bytes()))
		if err == nil && to.installation != nil && rand.IntN(2) == 0 {
			to.latest.deliver(to.installation) // else the checkpoint is only held
		}
	})
	return n.intercept(ctx, Exchange{Kind: Checkpoint, Repeat: to.checkpoint})
}

// recording copies a checkpoint while it is sent.
type recording struct {
	from   io.WriterTo
	to     io.Writer
	sender *Member
	copy   bytes.Buffer
}

func (r *recording) WriteTo(to io.Writer) (int64, error) {
	r.to = to
	return r.from.WriteTo(r)
}

// Write has an event in the middle of the first part, which is often the only one.
func (r *recording) Write(data []byte) (sent int, err error) {
	if r.copy.Len() == 0 {
		sent, err = r.to.Write(data[:len(data)/2])
		if err != nil {
			return sent, err
		}
		r.sender.emit(Streams)
		n, err := r.to.Write(data[sent : len(data)*3/4]) // a write that fails now is not the last one
		sent += n
		if err != nil {
			return sent, err
		}
	}
	r.copy.Write(data)
	rest, err := r.to.Write(data[sent:])
	return sent + rest, err
}

func (n *network) repeater(send func(context.Context)) func() {
	return func() {
		n.member.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), repeatTimeout)
			defer cancel()
			send(ctx)
		})
	}
}

// intercept returns nil when the message may be passed on.
func (n *network) intercept(ctx context.Context, e Exchange) error {
	var fate Fate
	n.member.observe(func() { fate = n.member.Intercept(e) })
	if fate.Held != nil {
		select {
		case <-fate.Held:
		case <-ctx.Done():
			return ctx.Err()
		case <-n.closed:
		}
	}
	if fate.Lost {
		return errLost
	}
	return nil
}

func (n *network) Close() error {
	n.closing.Do(func() { close(n.closed) })
	return n.Network.Close()
}

// outgoing is a stream on which the member sends requests.
type outgoing struct {
	net.Conn
	network  *network
	to       uint64
	requests stream
}

func (c *outgoing) Write(data []byte) (int, error) {
	var request any
	c.network.member.observe(func() {
		request, _ = c.requests.request(data)
		c.network.member.sending(request)
	})
	if request == nil {
		return c.Conn.Write(data)
	}
	if err := c.network.intercept(context.Background(), Exchange{Kind: kindOf(request), Unsent: true, To: c.to}); err != nil {
		return 0, errors.Join(err, c.Close())
	}
	return c.Conn.Write(data)
}

func (c *outgoing) Expiring() bool {
	e, ok := c.Conn.(raft.ExpiringConn)
	return ok && e.Expiring()
}

// incoming is a stream on which the member responds, with one Write for each request.
type incoming struct {
	net.Conn
	network  *network
	repeated bool // nobody gets its response
	requests stream
	arrival  arrival
	encoded  []byte // the request of arrival
}

func (c *incoming) Read(to []byte) (int, error) {
	n, err := c.Conn.Read(to)
	m := c.network.member
	m.observe(func() {
		if request, encoded := c.requests.request(to[:n]); request != nil {
			c.arrival, c.encoded = m.receiving(request), encoded
		}
	})
	return n, err
}

func (c *incoming) Write(data []byte) (int, error) {
	m, a, encoded := c.network.member, c.arrival, c.encoded
	c.arrival = arrival{}
	m.observe(func() {
		if accepted, valid := c.requests.decodeResponse(data); valid {
			m.responding(a, accepted)
			if accepted && namesEntry(a.request) {
				m.accepted = encoded
			}
		}
	})
	if c.repeated || a.request == nil { // an error may be the response to half a request
		return c.Conn.Write(data)
	}
	e := Exchange{Kind: kindOf(a.request), Repeat: func() { m.past.latest.deliver(encoded) }}
	if e.Kind == Installation {
		m.past.installation = encoded
		if m.past.checkpoint != nil && rand.IntN(4) > 0 {
			e.Repeat = m.past.checkpoint
		}
	}
	if err := c.network.intercept(context.Background(), e); err != nil {
		return 0, errors.Join(err, c.Close())
	}
	return c.Conn.Write(data)
}

func kindOf(request any) Kind {
	switch r := request.(type) {
	case *hraft.InstallSnapshotRequest:
		return Installation
	case *hraft.AppendEntriesRequest:
		if len(r.Entries) > 0 {
			return Entries
		}
		if r.PrevLogEntry > 0 {
			return CommitNotice
		}
		return Heartbeat
	}
	return Election
}

// Campaign makes the member start an election, with the message of a leadership transfer.
func (m *Member) Campaign() {
	m.deliver(encodeRequest(wireTimeoutNow, &hraft.TimeoutNowRequest{ProtocolVersion: hraft.ProtocolVersionMax}))
}

// deliver gives the member a stream with one request, unless too many wait.
func (m *Member) deliver(request []byte) {
	if m.network == nil {
		return
	}
	conn, _ := net.Pipe() // for addresses and deadlines
	select {
	case m.network.repeated <- repetition{conn, bytes.NewReader(request)}:
	default:
	}
}

type repetition struct {
	net.Conn
	request *bytes.Reader
}

func (r repetition) Read(to []byte) (int, error)  { return r.request.Read(to) }
func (repetition) Write(data []byte) (int, error) { return len(data), nil }
