// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Admission control keeps one client from taking the memory or the processor of
// the others.
//
//	request ── listener quota ── small? ── read ───────────────────── answer
//	              │ full: refused   │ no                              │ small
//	              ▼                 ▼                                 ▼ quota
//	     "too many requests"   wait for a slot ── read, block by block ── answer
//	                                            │ acquires from          │ releases
//	                                            ▼ the large quota ◄──────┘ when sent
//
// A read is small until it has read smallBytes or smallSteps × 256 keys. Small
// reads never wait. Up to unmeteredBytes they reserve nothing; beyond that they
// reserve from the small quota, and stop being small while others wait for a
// slot.
//
// A large read needs a slot. There are few of them, so that large reads take at
// most half of the processors. If none is free, the read discards what it has
// read and starts again when it has a slot: a waiting request holds no memory.
//
// A slot is also held while the answer is sent, for at most twice as long as
// reading it took. A fast client's answer uses the processor until it is sent;
// a slow client's does not.
//
// A read with a slot that finds no free memory waits for answers that are being
// sent, and for nothing else. All slots together cannot need more than the
// quota, so there is no deadlock.
//
// Memory is released when gRPC has written the last byte to the connection, or
// when the connection ends. If a client reads nothing of its answers while
// others wait for memory, its connection is closed after largeReadTimeout.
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
	// requestCopies is how often a request is in memory: decoded, and as a
	// command.
	requestCopies = 2
	// largeReadTimeout is how long a large read waits for a slot and for
	// memory.
	largeReadTimeout = time.Minute
	// slotTurn is how long a read that holds at most yieldBytes, such as a count or a
	// compare, keeps its slot while others wait.
	slotTurn, yieldBytes = time.Second, 2 << 20
)

var errNeedsSlot = errors.New("api: the read needs a slot")

// The errors of refused reads say what to do instead.
var (
	errTooLarge = status.Error(codes.ResourceExhausted,
		"cleat: the answer takes more memory than this member has for one: ask for less with a limit, page by page, or with RangeStream")
	errReadTimeout = status.Error(codes.ResourceExhausted,
		"cleat: too many large reads are under way: try again later, or ask for less with a limit, page by page, or with RangeStream")
)

// admission decides whether a request starts now, waits or is refused.
type admission struct {
	large, small, streams quota
	responses             quota // to writes
	network, socket       quota // requests of the TLS listeners and of the Unix socket
	events                eventQuota
	backlog               quota         // requests that no handler has received
	calls                 fairQuota     // see callTable
	open, connections     fairQuota     // open is for streams, watchers and waiting calls
	batchReads            chan struct{} // has a token for each watch stream that prepares a batch
	maxMessageBytes       atomic.Int64  // that gRPC accepts
	maxLeases             atomic.Int64
	maxReadBytes          atomic.Int64 // the part of large that one read may reserve
	slots                 *slots
	writes                writeAdmission
	cores                 int
	readTimeout           time.Duration
	slotTurn              time.Duration
	shed                  *loadShedding

	mu    sync.Mutex
	conns map[*connUsage]*holding // open connections
}

func newAdmission(memory int64, cores int, m *metrics, log *slog.Logger) *admission {
	a := &admission{
		slots: newSlots(0), cores: cores, slotTurn: slotTurn, batchReads: make(chan struct{}, 4*cores),
		readTimeout: largeReadTimeout, shed: newLoadShedding(m, log), conns: make(map[*connUsage]*holding),
	}
	a.writes.moderate, a.writes.heavy = semaphore.NewWeighted(costlyWritesCost), semaphore.NewWeighted(costlyWritesCost)
	a.setMemory(memory)
	return a
}

// setMemory divides the process's memory. Requests and their answers can reserve
// 11/16 of it. The quotas for what clients keep open overlap with that: each is
// sized for a workload that uses little of the others.
func (a *admission) setMemory(memory int64) {
	a.large.resize(memory / 4)
	a.small.resize(memory / 8)
	a.streams.resize(max(memory/16, 2*streamBytes))
	a.responses.resize(memory / 16)
	a.network.resize(memory / 8)
	a.socket.resize(memory / 16)
	a.open.limit.Store(max(memory/16*3, 16<<20))
	a.connections.limit.Store(max(memory/2, 32<<20))
	a.maxLeases.Store(memory / 4 / leaseBytes)
	a.events.resize(max(memory/8, 32<<20))
	a.calls.limit.Store(max(memory/4, 64<<20))
	a.backlog.resize(max(memory/2, 128<<20))
	slots := min(max(int64(a.cores/2), 1), max(memory/4/minSlotBytes, 1))
	a.maxReadBytes.Store(memory / 4 / slots)
	a.slots.resize(int(slots))
}

// newUsage returns the usage of a new connection to a listener with that quota.
func (a *admission) newUsage(listener *quota, copies int64) *connUsage {
	u := &connUsage{admission: a, copies: copies, onRelease: a.slots.recheck}
	u.requests.shared, u.small.shared, u.large.shared, u.streams.shared = listener, &a.small, &a.large, &a.streams
	u.calls.backlog.shared = &a.backlog
	u.responses.quota.shared, u.responses.turn = &a.responses, make(chan struct{}, 1)
	return u
}

// addConn and removeConn keep the set of open connections. addConn closes a
// connection that there is no memory for, unless it is the local administrator's.
func (a *admission) addConn(c *conn) {
	c.caller.usage.conn.Store(c)
	held := &holding{quota: &a.connections, from: c.caller}
	if !c.caller.identity.Root && !c.caller.gateway && !held.tryGrow(connBytes) {
		a.shed.count(shedConns)
		_ = c.Close() // nothing was read from it
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.conns[c.caller.usage] = held
}

func (a *admission) removeConn(u *connUsage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if held := a.conns[u]; held != nil {
		held.close()
	}
	delete(a.conns, u)
}

// admit reserves the memory of a request until it is answered, and returns how
// much that is. Once half of the listener's quota is used, no connection may
// have more than an eighth of it.
func (a *admission) admit(u *connUsage, bytes int) (int64, error) {
	return a.admitCost(u, int64(requestOverheadBytes+requestCopies*bytes))
}

func (a *admission) admitCost(u *connUsage, cost int64) (int64, error) {
	listener := u.requests.shared
	crowded := listener.used.Load() > listener.limit.Load()/2 && u.requests.held.Load() > listener.limit.Load()/8
	if crowded || !u.requests.tryAcquire(cost) {
		return 0, a.shed.refuse(shedRequest, errTooManyRequests)
	}
	return cost, nil
}

func (a *admission) registerMetrics(r prometheus.Registerer) {
	if r == nil {
		return
	}
	gauge := func(name, help string, value func() int64) {
		r.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(value()) }))
	}
	gauge("cleat_answers_under_way_bytes", "Memory reserved for answers that are being read or sent, except the smallest.", func() int64 {
		return a.large.used.Load() + a.small.used.Load() + a.streams.used.Load() + a.responses.used.Load() + a.events.used.Load()
	})
	gauge("cleat_requests_under_way_bytes", "Memory reserved for running requests.", func() int64 {
		return a.network.used.Load() + a.socket.used.Load() + a.calls.usedBytes()
	})
	gauge("cleat_open_calls_bytes", "Memory reserved for watchers, streams, waiting calls and HTTP request bodies.", a.open.usedBytes)
	gauge("cleat_open_calls_limit_bytes", "The limit of cleat_open_calls_bytes. Its last quarter is kept for clients that hold little.", a.open.limit.Load)
	gauge("cleat_large_reads_waiting", "Large reads that wait for a slot.", a.slots.waiting.Load)
}

// refusal counts a read that was refused for lack of memory or slots, and
// returns its error for the client.
func (a *admission) refusal(err error) error {
	switch {
	case errors.Is(err, errTooLarge):
		return a.shed.refuse(shedLarge, err)
	case errors.Is(err, errReadTimeout):
		a.closeStalled()
		return a.shed.refuse(shedTimeout, err)
	case errors.Is(err, errQueueFull):
		return a.shed.refuse(shedQueue, errReadTimeout)
	}
	return err
}

// waitsForMemory reports whether a read waits for answers to be sent.
func (a *admission) waitsForMemory() bool {
	return a.large.waiting.Load() > 0 || a.events.starves() || a.slots.waiting.Load() > 0 && a.large.used.Load() > a.large.limit.Load()/2
}

// closeStalled closes the connections that hold memory and whose clients do not
// read.
func (a *admission) closeStalled() {
	a.mu.Lock()
	var stalled []*connUsage
	for u := range a.conns {
		if u.stalled(a.readTimeout) {
			stalled = append(stalled, u)
		}
	}
	a.mu.Unlock()
	for _, u := range stalled {
		a.shed.count(shedStalled)
		_ = u.conn.Load().Close() // the client has stopped reading
	}
}

// Reasons of load shedding, as labels of cleat_shed_total.
const (
	shedRequest = "requests"         // the listener has too many requests running
	shedLarge   = "answer_too_large" // one answer needs more than its share
	shedTimeout = "answers"          // a large read has waited too long
	shedQueue   = "waiting"          // too many large reads wait
	shedStalled = "stalled"          // a connection whose client does not read was closed
	shedOpen    = "open_calls"       // no memory for a watcher, a stream or a waiting call
	shedConns   = "connections"      // no memory for a connection
	shedLeases  = "leases"           // no memory for a lease
	shedPartial = "partial_requests" // a connection with too many unread requests was closed
)

// errTooManyRequests is etcd's error for a backlog of committed entries that
// are not applied. Clients back off on it.
var errTooManyRequests = rpctypes.ErrGRPCRequestTooManyRequests

// shedLogInterval is the shortest time between two log lines with the same
// reason.
const shedLogInterval = 10 * time.Second

// loadShedding counts refused requests and logs them at a limited rate.
type loadShedding struct {
	log        *slog.Logger
	counts     *prometheus.CounterVec
	lastLogged map[string]*atomic.Int64 // Unix time in nanoseconds, by reason; the map does not change
}

func newLoadShedding(m *metrics, log *slog.Logger) *loadShedding {
	s := &loadShedding{log: log, counts: m.shed, lastLogged: make(map[string]*atomic.Int64)}
	for _, reason := range []string{shedRequest, shedLarge, shedTimeout, shedQueue, shedStalled, shedOpen, shedConns, shedLeases, shedPartial} {
		s.counts.WithLabelValues(reason)
		s.lastLogged[reason] = new(atomic.Int64)
	}
	return s
}

// refuse counts a refusal and returns its error.
func (s *loadShedding) refuse(reason string, err error) error {
	s.count(reason)
	return err
}

func (s *loadShedding) count(reason string) {
	s.counts.WithLabelValues(reason).Inc()
	logged, now := s.lastLogged[reason], time.Now().UnixNano()
	last := logged.Load()
	if last != 0 && time.Duration(now-last) < shedLogInterval || !logged.CompareAndSwap(last, now) {
		return
	}
	s.log.Warn("load shedding: requests refused", "reason", reason,
		"metric", "cleat_shed_total")
}
