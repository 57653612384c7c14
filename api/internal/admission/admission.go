// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"errors"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	unmeteredBytes, unmeteredSteps = 512 << 10, 16
	smallBytes, smallSteps         = 4 << 20, 128

	// minSlotBytes is the memory that each slot can count on, if the member has
	// that much.
	minSlotBytes = 512 << 20
	// streamBytes is the reservation of a RangeStream: the chunk being sent,
	// the next one, and the one being read, each with one record over its
	// limit.
	streamBytes = 8 << 20
	// requestOverheadBytes is the fixed cost of a request.
	requestOverheadBytes = 4 << 10
	// requestCopies is the number of copies of a request in memory: decoded, and as a
	// command.
	requestCopies = 2
	// largeReadTimeout is how long a large read waits for a slot and for
	// memory.
	largeReadTimeout = time.Minute
	// slotTurn is how long a read that holds at most yieldBytes, such as a count or a
	// compare, keeps its slot while others wait.
	slotTurn, yieldBytes = time.Second, 2 << 20
)

// ErrStopping refuses or cancels a call because the server stops.
var ErrStopping = errors.New("api: the server is stopping")

var errNeedsSlot = errors.New("api: the read needs a slot")

// The errors of refused reads say what to do instead.
var (
	ErrTooLarge = status.Error(codes.ResourceExhausted,
		"cleat: the response needs more memory than this member allows for one: ask for less with a limit, page by page, or with RangeStream")
	errReadTimeout = status.Error(codes.ResourceExhausted,
		"cleat: too many large reads are in flight: try again later, or ask for less with a limit, page by page, or with RangeStream")
)

// Controller decides whether a request starts now, waits or is refused. Its methods
// may be called concurrently.
type Controller struct {
	large, small, streams quota
	scans                 quota
	responses             quota // to writes
	network, socket       quota // requests of the TLS listeners and of the Unix socket
	events                eventQuota
	backlog               quota     // requests that no handler has received
	calls                 fairQuota // see callTable
	open, connections     fairQuota // open is for streams, watchers and waiting calls
	limits                atomic.Pointer[Limits]
	maxMessageBytes       atomic.Int64 // that gRPC accepts
	slots                 *slots
	writes                writeAdmission
	shed                  *loadShedding

	mu    sync.Mutex
	conns map[*connUsage]*Holding // open connections
}

// New returns a controller for gRPC servers that accept messages of up to
// maxMessageBytes. It registers its metrics with r, unless that is nil.
func New(l Limits, maxMessageBytes int, r prometheus.Registerer, log *slog.Logger) *Controller {
	a := &Controller{slots: newSlots(0), shed: newLoadShedding(r, log), conns: make(map[*connUsage]*Holding)}
	a.writes.moderate, a.writes.heavy = semaphore.NewWeighted(costlyWritesCost), semaphore.NewWeighted(costlyWritesCost)
	a.SetLimits(l)
	a.SetMaxMessageBytes(maxMessageBytes)
	a.registerMetrics(r)
	return a
}

func (a *Controller) newUsage(listener *quota, copies int64) *connUsage {
	u := &connUsage{admission: a, copies: copies, onRelease: a.slots.recheck}
	u.requests.shared, u.small.shared, u.large.shared, u.streams.shared = listener, &a.small, &a.large, &a.streams
	u.scans.shared = &a.scans
	u.calls.backlog.shared = &a.backlog
	u.responses.quota.shared, u.responses.turn = &a.responses, make(chan struct{}, 1)
	return u
}

// AddConn counts a connection until it is closed. gRPC servers call it themselves. It closes a
// connection that there is no memory for, unless it is the local administrator's.
func (a *Controller) AddConn(c *Conn) {
	c.Peer.usage.conn.Store(c)
	held := &Holding{quota: &a.connections, from: c.Peer}
	if !c.Peer.Identity.Root && !c.Peer.gateway && !held.tryGrow(connBytes) {
		a.shed.count(shedConns)
		_ = c.Close() // nothing was read from it
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.conns[c.Peer.usage] = held
}

func (a *Controller) removeConn(u *connUsage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if held := a.conns[u]; held != nil {
		held.Close()
	}
	delete(a.conns, u)
}

// Admit reserves the memory of a request until Release, and returns how
// much that is. Once half of the listener's quota is used, no connection may
// have more than an eighth of it.
func (a *Controller) Admit(from *Caller, bytes int) (int64, error) {
	return a.admitCost(from.usage, int64(requestOverheadBytes+requestCopies*bytes))
}

// Release returns what Admit or AdmitTxn has reserved.
func (a *Controller) Release(from *Caller, cost int64) { from.usage.requests.release(cost) }

func (a *Controller) admitCost(u *connUsage, cost int64) (int64, error) {
	listener := u.requests.shared
	crowded := listener.used.Load() > listener.limit.Load()/2 && u.requests.held.Load() > listener.limit.Load()/8
	if crowded || !u.requests.tryAcquire(cost) {
		return 0, a.shed.refuse(shedRequest, errTooManyRequests)
	}
	return cost, nil
}

// Refusal counts a read that was refused for lack of memory or slots, and
// returns its error for the client.
func (a *Controller) Refusal(err error) error {
	switch {
	case errors.Is(err, ErrTooLarge):
		return a.shed.refuse(shedLarge, err)
	case errors.Is(err, errReadTimeout):
		a.closeStalled()
		return a.shed.refuse(shedTimeout, err)
	case errors.Is(err, errQueueFull):
		return a.shed.refuse(shedQueue, errReadTimeout)
	}
	return err
}

// WaitsForMemory reports whether a read waits for responses to be sent.
func (a *Controller) WaitsForMemory() bool {
	return a.large.waiting.Load() > 0 || a.events.starves() || a.slots.waiting.Load() > 0 && a.large.used.Load() > a.large.limit.Load()/2
}

// closeStalled closes the connections that hold memory and whose clients do not
// read.
func (a *Controller) closeStalled() {
	a.closeLargest(math.MaxInt64, shedStalled, func(u *connUsage) int64 { return u.stalledBytes(a.limits.Load().ReadTimeout) })
}
