// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"errors"
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// ErrStopping refuses or cancels a call because the server stops.
var ErrStopping = errors.New("api: the server is stopping")

// Limits are what a controller shares between its clients.
type Limits struct {
	Pools        budget.Limits
	RequestBytes int64         // the most that one request reserves
	Slots        int           // how many large reads run at once
	ReadTimeout  time.Duration // how long a large read waits for a slot and for memory
	UploadTurn   time.Duration // how long a large request keeps the next one waiting
	slotTurn     time.Duration
}

// LimitsFor returns the limits of a process with that much memory.
func LimitsFor(memory int64, cores int) Limits {
	return Limits{
		Pools: budget.Divide(memory), Slots: max(cores/2, 1), ReadTimeout: largeReadTimeout, UploadTurn: uploadTurn, slotTurn: slotTurn,
		// Every member makes copies of a write that no pool counts, so this does not grow with idle memory.
		RequestBytes: budget.Large.Most(memory / 8),
	}
}

// Controller decides whether a request starts now, waits or is refused. Its methods
// may be called concurrently.
type Controller struct {
	memory          *budget.Budget
	leases          *budget.Account
	grants          pendingGrants
	limits          atomic.Pointer[Limits]
	maxMessageBytes atomic.Int64 // the size of the largest message that gRPC accepts
	slots           *Semaphore
	uploads         *Semaphore // bytes of the large requests that have a turn; see upload.go
	waitingUploads  atomic.Int64
	delayed         delayed
	writes          writeAdmission
	shed            *loadShedding
	conns           atomic.Int64 // the number of open connections
	largeWrites     atomic.Int64 // large writes to connections that are in flight; each is charged largeWriteBytes

	forwarded forwardedPeers
}

// New returns a controller for gRPC servers that accept messages of up to
// maxMessageBytes. It registers its metrics with r, unless that is nil.
func New(l Limits, maxMessageBytes int, r prometheus.Registerer, log *slog.Logger) *Controller {
	a := &Controller{
		memory: budget.New(l.Pools), slots: NewSemaphore(0, maxWaitingReads), uploads: NewSemaphore(0, math.MaxInt),
		shed: newLoadShedding(r, log),
	}
	a.leases = a.memory.Connect(budget.User{Name: "\x00leases"})
	a.grants.byOwner = make(map[string]int)
	a.writes.moderate, a.writes.heavy = semaphore.NewWeighted(costlyWritesCost), semaphore.NewWeighted(costlyWritesCost)
	a.SetLimits(l)
	a.SetMaxMessageBytes(maxMessageBytes)
	a.registerMetrics(r)
	return a
}

// SetLimits applies new limits. Running requests keep what they have reserved. Calls
// of SetLimits must not overlap.
func (a *Controller) SetLimits(l Limits) {
	a.limits.Store(&l)
	a.memory.Resize(l.Pools)
	a.slots.Resize(int64(l.Slots))
	a.uploads.Resize(int64(a.LargestRequest()))
}

// Limits returns the current limits.
func (a *Controller) Limits() Limits { return *a.limits.Load() }

// SetMaxMessageBytes must be called before a gRPC server accepts larger messages.
func (a *Controller) SetMaxMessageBytes(n int) { a.maxMessageBytes.Store(int64(n)) }

// most returns the largest reservation in the pool of responses.
func (a *Controller) most(r budget.Rank) int64 {
	return r.Most(a.limits.Load().Pools.Most[budget.Responses])
}

// responsePool returns the pool for a response that takes that much memory.
func (a *Controller) responsePool(bytes int64) budget.Pool {
	return a.limits.Load().Pools.PoolFor(budget.Responses, bytes)
}

// largest returns the largest reservation for a response in one of its two pools.
func (a *Controller) largest(p budget.Pool) int64 {
	if p == budget.Oversize {
		return a.memory.LargestOversize()
	}
	return a.most(budget.Large)
}
