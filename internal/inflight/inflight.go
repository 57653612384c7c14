// SPDX-License-Identifier: Apache-2.0

// Package inflight counts the calls that must return before a stop can continue.
package inflight

import (
	"net/http"
	"sync"
)

// Calls is like a sync.WaitGroup for goroutines that others start: a call may arrive
// during the wait, and is then refused. The zero value is ready for use, and its methods
// may be called concurrently.
type Calls struct {
	mu    sync.Mutex
	count int
	idle  chan struct{} // made by Close; closed once no call is in flight
}

// Start counts a call, which must call Done. It returns false after Close.
func (c *Calls) Start() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle != nil {
		return false
	}
	c.count++
	return true
}

// Done ends a call that Start has counted.
func (c *Calls) Done() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count--
	if c.count == 0 && c.idle != nil {
		close(c.idle)
	}
}

// Close refuses new calls. The channel is closed when all others have returned.
func (c *Calls) Close() (idle <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle == nil {
		c.idle = make(chan struct{})
		if c.count == 0 {
			close(c.idle)
		}
	}
	return c.idle
}

// Handler counts the requests of next, and responds with 503 after Close. An
// http.Server that closes its connections does not wait for their handlers.
func (c *Calls) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !c.Start() {
			http.Error(w, "the server is stopping", http.StatusServiceUnavailable)
			return
		}
		defer c.Done()
		next.ServeHTTP(w, r)
	})
}
