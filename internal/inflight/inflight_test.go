// SPDX-License-Identifier: Apache-2.0

package inflight

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestClose_WaitsForTheLastCall(t *testing.T) {
	var c Calls
	c.Start()
	c.Start()
	first := c.Close()
	if c.Start() {
		t.Error("a call started after Close")
	}
	c.Done()
	if isClosed(first) || isClosed(c.Close()) {
		t.Error("idle with a call in flight")
	}
	c.Done()
	if !isClosed(first) || !isClosed(c.Close()) {
		t.Error("not idle after the last call")
	}
}

func TestHandler_RefusesRequestsAfterClose(t *testing.T) {
	var c Calls
	served := 0
	h := c.Handler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		served++
		if isClosed(c.Close()) {
			t.Error("idle during a request")
		}
	}))
	for _, want := range []int{http.StatusOK, http.StatusServiceUnavailable} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
		if w.Code != want {
			t.Errorf("status %d, want %d", w.Code, want)
		}
	}
	if served != 1 || !isClosed(c.Close()) {
		t.Errorf("%d requests were served, idle: %v; want 1 and true", served, isClosed(c.Close()))
	}
}
