// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// A profile waits for its duration like this handler, which would delay the member's stop.
func TestHTTPServer_CancelsAHandlerThatLeftItsBodyUnread(t *testing.T) {
	limit, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	began, arrived := context.WithCancel(limit)
	var ended error
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		arrived()
		select {
		case <-r.Context().Done():
		case <-limit.Done():
		}
		ended = r.Context().Err()
	}))
	s := newHTTPServer(server.Config)
	server.Start()
	defer server.Close()
	go func() {
		if response, err := server.Client().Post(server.URL, "text/plain", strings.NewReader("x")); err == nil {
			_ = response.Body.Close()
		}
	}()
	<-began.Done()
	s.shutdown(began)
	s.stopHandlers()
	if !errors.Is(ended, context.Canceled) {
		t.Errorf("the request's context had the error %v when the stop ended", ended)
	}
}
