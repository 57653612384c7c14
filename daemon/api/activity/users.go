// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	maxUsers   = 1000
	otherUsers = "(other)"
)

// Users counts the traffic of the first users to appear, and that of all others together.
// None is evicted, because each new label would be another series. It is a
// prometheus.Collector.
type Users struct {
	exported atomic.Int64
	byName   sync.Map             // string to *user; written under mu
	overflow atomic.Pointer[user] // set once there are maxUsers

	mu      sync.Mutex
	ordered []*user // only appended to
}

type user struct {
	name     string
	total    counters
	unlisted counters // the traffic of the user's clients that have no slot in the table of clients
}

// Export sets the number of users with series of their own. With zero there are no series.
func (u *Users) Export(n int) { u.exported.Store(int64(n)) }

func (u *Users) named(name string, now time.Time) *user {
	name = validName(name)
	if known, ok := u.byName.Load(name); ok {
		return known.(*user)
	}
	if other := u.overflow.Load(); other != nil {
		return other
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	full := len(u.ordered) >= maxUsers
	if full {
		name = otherUsers
	}
	stored, known := u.byName.LoadOrStore(name, &user{name: name, unlisted: counters{since: now}})
	added := stored.(*user)
	if !known {
		u.ordered = append(u.ordered, added)
	}
	if full {
		u.overflow.Store(added)
	}
	return added
}

func (u *Users) all() []*user {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.ordered
}

var (
	descRequests = counter("cleat_user_requests_total", "Requests by user; absent unless metrics-users is set.", "user")
	descReceived = counter("cleat_user_received_bytes_total", "Bytes of requests by user; absent unless metrics-users is set.", "user")
	descSent     = counter("cleat_user_sent_bytes_total", "Bytes of responses and events by user; absent unless metrics-users is set.", "user")
)

func counter(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// Describe implements prometheus.Collector.
func (u *Users) Describe(out chan<- *prometheus.Desc) {
	out <- descRequests
	out <- descReceived
	out <- descSent
}

// Collect implements prometheus.Collector.
func (u *Users) Collect(out chan<- prometheus.Metric) {
	exported := int(u.exported.Load())
	if exported == 0 {
		return
	}
	series := map[string]Traffic{}
	for i, one := range u.all() {
		name, c := one.name, &one.total
		if i >= exported {
			name = otherUsers
		}
		sum := series[name]
		series[name] = Traffic{sum.Requests + c.requests.Load(), sum.Received + c.received.Load(), sum.Sent + c.sent.Load()}
	}
	for name, t := range series {
		out <- prometheus.MustNewConstMetric(descRequests, prometheus.CounterValue, float64(t.Requests), name)
		out <- prometheus.MustNewConstMetric(descReceived, prometheus.CounterValue, float64(t.Received), name)
		out <- prometheus.MustNewConstMetric(descSent, prometheus.CounterValue, float64(t.Sent), name)
	}
}
