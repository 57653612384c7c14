// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Reasons of load shedding, as labels of cleat_shed_total.
const (
	shedRequest = "requests"         // no memory for a request
	shedLarge   = "answer_too_large" // one response needs more than its share
	shedTimeout = "answers"          // a large read has waited too long
	shedQueue   = "waiting"          // too many large reads wait
	shedStalled = "stalled"          // a connection whose client does not read was closed
	shedOpen    = "open_calls"       // no memory for a watcher, a stream or a waiting call
	shedConns   = "connections"      // no memory for a connection
	shedLeases  = "leases"           // no memory for a lease
	shedPartial = "partial_requests" // a connection with too many unread requests was closed
)

// TooManyRequests counts a request that there is no memory for, and returns etcd's error
// for a backlog of committed entries. Its code is ResourceExhausted, which etcd's Go client
// does not retry, so whatever can wait does so instead.
func (a *Controller) TooManyRequests() error {
	return a.shed.refuse(shedRequest, rpctypes.ErrGRPCRequestTooManyRequests)
}

const shedLogInterval = 10 * time.Second

// loadShedding counts refused requests and logs them at a limited rate.
type loadShedding struct {
	log        *slog.Logger
	counts     *prometheus.CounterVec
	lastLogged map[string]*atomic.Int64 // Unix time in nanoseconds, by reason; the map does not change
}

func newLoadShedding(r prometheus.Registerer, log *slog.Logger) *loadShedding {
	counts := promauto.With(r).NewCounterVec(prometheus.CounterOpts{
		Name: "cleat_shed_total", Help: "Requests refused and connections closed because of load, by reason.",
	}, []string{"reason"})
	s := &loadShedding{log: log, counts: counts, lastLogged: make(map[string]*atomic.Int64)}
	for _, reason := range []string{shedRequest, shedLarge, shedTimeout, shedQueue, shedStalled, shedOpen, shedConns, shedLeases, shedPartial} {
		s.counts.WithLabelValues(reason)
		s.lastLogged[reason] = new(atomic.Int64)
	}
	return s
}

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
