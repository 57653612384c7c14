// SPDX-License-Identifier: Apache-2.0

package jsonapi

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/gorilla/websocket"
)

// A gateway request may come over a websocket: a browser needs one to watch,
// since it cannot send a request body while it reads the response. As in etcd,
// each message from the client is a part of the request body, each line of the
// response is a message, and the method is always POST.
//
//	client ──messages──► readMessages ──pipe──► mux ──lines──► messageWriter ──messages──► client
//
// readMessages runs beside the request. It returns with the connection, which is
// closed at the end of the request. If the client disconnects, the request is
// canceled.

// upgrader checks the Origin header: browsers open websockets for any website,
// and present the user's certificate. A web page cannot set headers, so it
// sends a token as the subprotocol "Bearer, TOKEN", and expects "Bearer" to be
// accepted.
var upgrader = websocket.Upgrader{Subprotocols: []string{"Bearer"}}

// serveWebsocket serves one request over a websocket. The only header it passes
// on is the token.
func (s *Server) serveWebsocket(w http.ResponseWriter, r *http.Request, begin func(*http.Request) Exchange) {
	if !s.beginWebsocket() {
		http.Error(w, "api: the server is stopping", http.StatusServiceUnavailable)
		return
	}
	defer s.websockets.Done()
	conn, err := upgrader.Upgrade(w, r, nil)
	if err != nil {
		return // the client got an error response
	}
	defer context.AfterFunc(s.lifetime, func() { _ = conn.Close() })() // the request is canceled anyway
	conn.SetReadLimit(s.maxBytes())
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	body, messages := io.Pipe()
	var reading sync.WaitGroup
	reading.Go(func() {
		defer cancel()
		readMessages(conn, messages)
	})
	request := r.Clone(ctx)
	header := http.Header{}
	if token := offeredToken(r.Header.Get("Sec-WebSocket-Protocol")); token != "" {
		header.Set("Authorization", token)
	} else if token := r.Header.Get("Authorization"); token != "" {
		header.Set("Authorization", token)
	}
	request.Method, request.Header, request.Body, request.ContentLength = http.MethodPost, header, body, -1
	response := &messageWriter{conn: conn, header: http.Header{}}
	s.forward(response, request, begin)
	_ = response.send() // the client may have disconnected
	_ = conn.Close()    // without a close message, as in etcd
	_ = body.Close()    // unblocks readMessages
	reading.Wait()
}

// offeredToken returns the token of a subprotocol "Bearer, TOKEN" as an
// Authorization header.
func offeredToken(offered string) string {
	_, token, is := strings.Cut(offered, "Bearer,")
	if !is {
		return ""
	}
	return "Bearer " + strings.Trim(token, " ")
}

// beginWebsocket returns false once Close was called. Otherwise Close waits for
// websockets.Done.
func (s *Server) beginWebsocket() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.websockets.Add(1)
	return true
}

// readMessages copies the client's messages into the request body, one per
// line, until the connection is closed or the request has finished.
func readMessages(conn *websocket.Conn, body *io.PipeWriter) {
	defer body.Close()
	for {
		_, message, err := conn.NextReader()
		if err != nil {
			return // the client disconnected, or violated the protocol
		}
		if _, err := io.Copy(body, message); err != nil {
			return
		}
		if _, err := io.WriteString(body, "\n"); err != nil {
			return
		}
	}
}

// messageWriter is the ResponseWriter of a websocket: each line becomes a
// message.
type messageWriter struct {
	conn   *websocket.Conn
	header http.Header // not sent: websockets have no response headers
	line   []byte      // the beginning of the next message
}

func (f *messageWriter) Header() http.Header { return f.header }
func (f *messageWriter) WriteHeader(int)     {}

// Flush does nothing, because each line is sent when it is complete. The
// gateway's streams require the method.
func (f *messageWriter) Flush() {}

func (f *messageWriter) Write(text []byte) (int, error) {
	for rest := text; ; {
		line, after, whole := bytes.Cut(rest, []byte("\n"))
		f.line = append(f.line, line...)
		if !whole {
			return len(text), nil
		}
		if err := f.send(); err != nil {
			return 0, err
		}
		rest = after
	}
}

func (f *messageWriter) send() error {
	line := f.line
	f.line = nil
	if len(line) == 0 {
		return nil
	}
	return f.conn.WriteMessage(websocket.TextMessage, line)
}
