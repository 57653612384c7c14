// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"net"
	"net/http"

	"github.com/cleatd/cleat/internal/inflight"
)

// httpServer is an http.Server whose handlers can be stopped. Closing the connections is not
// enough: net/http does not wait for the handlers then, and does not cancel one that has left
// the body of its HTTP/1 request unread.
type httpServer struct {
	*http.Server
	handlers inflight.Calls
	cancel   context.CancelFunc // cancels all requests
}

func newHTTPServer(server *http.Server) *httpServer {
	ctx, cancel := context.WithCancel(context.Background())
	s := &httpServer{Server: server, cancel: cancel}
	server.Handler = s.handlers.Handler(server.Handler)
	server.BaseContext = func(net.Listener) context.Context { return ctx }
	return s
}

// shutdown drains the server, and closes its connections when ctx is done.
func (s *httpServer) shutdown(ctx context.Context) {
	if err := s.Shutdown(ctx); err != nil {
		_ = s.Close() // their time is over
	}
}

// stopHandlers cancels the requests that remain after shutdown, and waits for their handlers.
func (s *httpServer) stopHandlers() {
	s.cancel()
	<-s.handlers.Close()
}
