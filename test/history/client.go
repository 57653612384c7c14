// SPDX-License-Identifier: Apache-2.0

package history

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The prefixes of the keys. They are few, so that clients conflict.
const (
	Registers  = "r/"       // changed by all clients
	markers    = "m/"       // one for each client; identifies its transactions
	guarded    = "guarded/" // changed by the client that holds the lock
	locks      = "lock/"
	Leased     = "leased/" // attached to leases; deleted when these expire
	registersN = 8
)

// requestTimeout is short, so that clients stay busy while a member is down.
const requestTimeout = 2500 * time.Millisecond

// Client sends one request after another to one member.
type Client struct {
	id           int
	history      *History
	conn         *clientv3.Client
	rng          *rand.Rand
	interval     time.Duration // shortest time between two requests
	values       int
	modRevisions map[string]int64 // of each register, at this client's last write
}

// NewClient returns a client that sends only what its methods are called for.
func NewClient(h *History, conn *clientv3.Client) *Client {
	return &Client{id: h.newClientID(), history: h, conn: conn, modRevisions: map[string]int64{}}
}

// Close closes the connection.
func (c *Client) Close() { _ = c.conn.Close() } // nothing is in progress

// run sends requests until ctx ends. The last one still gets its response.
func (c *Client) run(ctx context.Context) {
	tick := time.NewTicker(c.interval)
	defer tick.Stop()
	for ctx.Err() == nil {
		_, _ = c.do(c.next()) // the history records the outcome
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// Do sends a request and records its outcome.
func (c *Client) Do(r Request) error {
	_, err := c.do(r)
	return err
}

// do sends a request. It does not end with the run, because a cancelled request
// would have an unknown outcome.
func (c *Client) do(r Request) (response, error) {
	a, err := c.history.do(context.Background(), c.conn, c.id, r)
	if err == nil {
		c.noteRevisions(r, a)
	}
	return a, err
}

// noteRevisions notes the revisions of the keys that a request has put.
func (c *Client) noteRevisions(r Request, a response) {
	if !a.changed || !a.succeeded {
		return
	}
	for _, s := range r.Then {
		if s.Verb == Put {
			c.modRevisions[s.Key] = a.revision
		}
	}
}

// Value returns a value that no other client writes.
func (c *Client) Value() string {
	c.values++
	return fmt.Sprintf("%d:%d", c.id, c.values)
}

func (c *Client) register() string { return fmt.Sprint(Registers, c.rng.IntN(registersN)) }

func (c *Client) next() Request {
	key := c.register()
	prev := c.rng.IntN(3) == 0
	switch n := c.rng.IntN(100); {
	case n < 25:
		return Single(Step{Verb: Put, Key: key, Value: c.Value(), Prev: prev})
	case n < 45:
		return Single(Step{Verb: Get, Key: key})
	case n < 52:
		r := Single(Step{Verb: Get, Key: Registers, Prefix: true})
		r.Serializable = true
		return r
	case n < 60:
		return Single(Step{Verb: Get, Key: Registers, Prefix: true, Limit: int64(c.rng.IntN(4))})
	case n < 63:
		return Single(Step{Verb: Get, Key: "", Prefix: true, Limit: 20})
	case n < 70:
		return Single(Step{Verb: Delete, Key: key, Prev: prev})
	case n < 84:
		return c.compareAndSwap(key)
	case n < 95:
		return c.putSeveral()
	default: // the condition is always false
		return Request{
			If:   []Condition{{Key: key, Target: pb.Compare_VALUE, Value: "never"}},
			Then: []Step{{Verb: Put, Key: key, Value: c.Value()}},
			Else: []Step{{Verb: Get, Key: key}},
		}
	}
}

// compareAndSwap writes a key if it has not changed since this client's last
// write, or if it was never written.
func (c *Client) compareAndSwap(key string) Request {
	when := Condition{Key: key, Target: pb.Compare_MOD, Number: c.modRevisions[key]}
	if c.rng.IntN(4) == 0 {
		when = Condition{Key: key, Target: pb.Compare_CREATE}
	}
	return Request{
		If:   []Condition{when},
		Then: []Step{{Verb: Put, Key: key, Value: c.Value(), Prev: true}},
		Else: []Step{{Verb: Get, Key: key}},
	}
}

// putSeveral changes several keys in one transaction, and a marker that
// identifies the transaction.
func (c *Client) putSeveral() Request {
	r := Request{Then: []Step{
		{Verb: Put, Key: fmt.Sprint(markers, c.id), Value: c.Value()},
		{Verb: Get, Key: Registers, Prefix: true},
	}}
	first := c.rng.IntN(registersN)
	for i := range 1 + c.rng.IntN(3) {
		s := Step{Verb: Put, Key: fmt.Sprint(Registers, (first+i)%registersN), Value: c.Value()}
		if c.rng.IntN(4) == 0 {
			s.Verb, s.Value, s.Prev = Delete, "", true
		}
		r.Then = append(r.Then, s)
	}
	r.Then = append(r.Then, Step{Verb: Get, Key: c.register()})
	if c.rng.IntN(3) == 0 {
		r.If = []Condition{{Key: r.Then[2].Key, Target: pb.Compare_VERSION, Number: int64(c.rng.IntN(4))}}
		r.Else = []Step{{Verb: Get, Key: r.Then[2].Key}}
	}
	return r
}

// pause waits between two requests.
func (c *Client) pause(ctx context.Context) {
	select {
	case <-time.After(2 * c.interval):
	case <-ctx.Done():
	}
}
