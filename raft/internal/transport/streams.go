// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/pace"
)

// streams adapts the Network to hraft. It tracks every connection, because
// hraft does not close those on which it waits for a response.
type streams struct {
	network Network
	id      hraft.ServerID
	serve   func(net.Conn) // serves a stream of entries until it is closed

	mu     sync.Mutex
	open   map[net.Conn]struct{} // nil once closed
	idle   map[hraft.ServerAddress][]*entryStream
	closed sync.Once

	replacing map[hraft.ServerAddress]bool // under mu: targets to which replace opens a stream
	work      sync.WaitGroup               // the goroutines of replace and start
}

func newStreams(n Network, id hraft.ServerID) *streams {
	return &streams{
		network: n, id: id, open: map[net.Conn]struct{}{}, idle: map[hraft.ServerAddress][]*entryStream{},
		replacing: map[hraft.ServerAddress]bool{},
	}
}

// trackedConn is a connection that streams.Close closes.
type trackedConn struct {
	net.Conn
	streams *streams
}

func (s trackedConn) Close() error {
	s.streams.mu.Lock()
	delete(s.streams.open, s.Conn)
	s.streams.mu.Unlock()
	return s.Conn.Close()
}

// Accept returns a stream that another member opened. hraft reads each one on
// its own goroutine.
func (s *streams) Accept() (net.Conn, error) {
	c, err := s.track(s.network.Accept())
	if err != nil {
		return nil, err
	}
	return &incomingConn{Conn: c, serve: s.serve}, nil
}

// incomingConn is a stream of hraft's messages, or one of entries if it begins
// with entriesMark. Then hraft's first Read serves it until it is closed.
type incomingConn struct {
	net.Conn
	serve   func(net.Conn)
	started bool
}

func (c *incomingConn) Read(p []byte) (int, error) {
	if c.started || len(p) == 0 {
		return c.Conn.Read(p)
	}
	n, err := c.Conn.Read(p[:1])
	c.started = n > 0
	if !c.started || p[0] != entriesMark {
		return n, err
	}
	c.serve(c.Conn)
	return 0, io.EOF
}

func (s *streams) Dial(target hraft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, address, ok := strings.Cut(string(target), "@")
	if !ok {
		return nil, fmt.Errorf("raft: dial %q: no member", target)
	}
	member, err := strconv.ParseUint(id, 16, 64)
	if err != nil {
		member = 0 // accepts any
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return s.track(s.network.Dial(ctx, member, address))
}

func (s *streams) track(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		return nil, errors.Join(net.ErrClosed, c.Close())
	}
	s.open[c] = struct{}{}
	return trackedConn{c, s}, nil
}

func (s *streams) Close() (err error) {
	s.closed.Do(func() {
		err = s.network.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		for c := range s.open {
			err = errors.Join(err, c.Close())
		}
		s.open = nil
	})
	s.work.Wait()
	return err
}

func (s *streams) Addr() net.Addr { return streamAddress(s.id) }

type streamAddress string

func (streamAddress) Network() string { return "raft" }

func (a streamAddress) String() string { return string(a) }

// entryStream is a stream of entries to another member. One goroutine at a time
// uses it.
type entryStream struct {
	net.Conn
	responses *bufio.Reader
	buffer    []byte // for the next request
}

func (s *entryStream) expiring() bool {
	c, ok := s.Conn.(trackedConn).Conn.(interface{ Expiring() bool }) // raft.ExpiringConn
	return ok && c.Expiring()
}

// acquire returns an idle stream to a target, or a new one. An expiring stream
// stays in use until its replacement is open.
func (s *streams) acquire(target hraft.ServerAddress, timeout time.Duration) (*entryStream, error) {
	if idle := s.takeIdle(target); idle != nil {
		if idle.expiring() {
			s.replace(target, timeout)
		}
		return idle, nil
	}
	return s.openEntryStream(target, timeout)
}

func (s *streams) openEntryStream(target hraft.ServerAddress, timeout time.Duration) (*entryStream, error) {
	c, err := s.Dial(target, timeout)
	if err != nil {
		return nil, err
	}
	return &entryStream{Conn: c, responses: bufio.NewReader(c), buffer: []byte{entriesMark}}, nil
}

func (s *streams) takeIdle(target hraft.ServerAddress) *entryStream {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.idle[target])
	if n == 0 {
		return nil
	}
	idle := s.idle[target][n-1]
	s.idle[target] = s.idle[target][:n-1]
	return idle
}

// replace opens a stream to a target in the background. If that fails, the next
// acquire tries it again.
func (s *streams) replace(target hraft.ServerAddress, timeout time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil || s.replacing[target] {
		return
	}
	s.replacing[target] = true
	s.work.Go(func() {
		next, err := s.openEntryStream(target, timeout)
		s.mu.Lock()
		delete(s.replacing, target)
		var old []*entryStream
		if err == nil {
			old, s.idle[target] = s.idle[target], nil
		}
		s.mu.Unlock()
		if err == nil {
			s.release(target, next)
		}
		for _, idle := range old {
			s.release(target, idle)
		}
	})
}

// start runs a function that returns once the streams are closed, unless they are already.
func (s *streams) start(f func()) (started bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		return false
	}
	s.work.Go(f)
	return true
}

// release makes a stream idle again. It closes an expiring one if there is
// another.
func (s *streams) release(target hraft.ServerAddress, idle *entryStream) {
	expiring := idle.expiring()
	s.mu.Lock()
	others := len(s.idle[target])
	keep := s.open != nil && others < StreamPool && !(expiring && others > 0)
	if keep {
		s.idle[target] = append(s.idle[target], idle)
	}
	s.mu.Unlock()
	if !keep {
		_ = idle.Close() // nothing is in progress on it
	}
}

// retryBroken repeats send while it fails because its stream was broken: an
// idle stream may lead to a process that has exited since, and the member has
// been restarted. Otherwise a vote request or a leadership transfer would be
// lost, which costs an election timeout. Receiving a message twice does no
// harm.
func retryBroken(send func() error) error {
	err := send()
	for range StreamPool {
		if !isBroken(err) {
			break
		}
		err = send()
	}
	return err
}

// streamError returns the cause of an error of hraft's codec, which has no Unwrap.
func streamError(err error) error {
	if codec, ok := err.(interface{ Cause() error }); ok {
		return codec.Cause()
	}
	return err
}

// isBroken reports whether the other end has closed the stream. A member that was
// never reached does not count.
func isBroken(err error) bool {
	causes := []error{io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, net.ErrClosed, syscall.ECONNRESET, syscall.EPIPE}
	for _, gone := range causes {
		if errors.Is(streamError(err), gone) {
			return !errors.Is(err, ErrUnreachable)
		}
	}
	return false
}

// exchange sends a message and waits for the response. For hraft's own entries, follower names
// the receiver: they may be throttled, are noted as sent, and do not time out while it is busy
// with them.
func (t *Transport) exchange(
	target hraft.ServerAddress,
	request *hraft.AppendEntriesRequest,
	response *hraft.AppendEntriesResponse,
	follower hraft.ServerID,
) error {
	_, err := t.timeExchange(target, request, response, follower)
	return err
}

// timeExchange is exchange, and returns how long it took without opening a stream.
func (t *Transport) timeExchange(
	target hraft.ServerAddress,
	request *hraft.AppendEntriesRequest,
	response *hraft.AppendEntriesResponse,
	follower hraft.ServerID,
) (took time.Duration, err error) {
	if err := t.checkTerm(request.Term); err != nil {
		return 0, err
	}
	err = retryBroken(func() error {
		s, err := t.streams.acquire(target, t.timeout)
		if err != nil {
			return err
		}
		began := time.Now()
		message, err := t.roundTrip(s, target, request, follower)
		took = time.Since(began)
		if err != nil {
			return errors.Join(err, s.Close())
		}
		t.streams.release(target, s)
		return decodeEntriesResponse(message, response)
	})
	return took, err
}

func (t *Transport) roundTrip(
	s *entryStream,
	target hraft.ServerAddress,
	request *hraft.AppendEntriesRequest,
	follower hraft.ServerID,
) ([]byte, error) {
	extend := func() { _ = s.SetDeadline(time.Now().Add(t.timeout)) } // the next write or read reports a closed stream
	extend()
	if follower != "" {
		defer t.OnBusy(follower, request.Term, extend)()
	}
	out := encodeEntries(s.buffer, request)
	s.buffer = out[:0]
	if cap(out) > maxBufferBytes {
		s.buffer = nil
	}
	var to io.Writer = s
	if follower != "" && t.isCatchUp(request) && !t.window(follower, request.Term).Fits(len(out)) {
		throttled := t.throttle(s, follower, target, request.Term, t.closed)
		throttled.Path, _ = s.Conn.(trackedConn).Conn.(pace.Path)
		to = throttled
	}
	if _, err := to.Write(out); err != nil {
		return nil, err
	}
	if follower != "" {
		t.noteSent(follower, request)
	}
	return readMessage(s.responses, maxResponseBytes, func() {})
}

const (
	maxBufferBytes   = 1 << 18 // larger buffers are not kept
	maxResponseBytes = 1 << 16 // only an error's text varies in length
)

func (t *Transport) serveEntries(c net.Conn) {
	from, responses := bufio.NewReader(c), make(chan hraft.RPCResponse, 1)
	var out []byte
	for {
		message, err := readMessage(from, maxEntriesBytes, t.NoteReceived)
		if err != nil {
			return // the sender opens another stream
		}
		request, err := decodeEntries(message)
		if err != nil {
			t.config.Logger.Warn("raft: closed a stream with a corrupt message", "cause", err)
			return
		}
		response, err := t.HandleAppendEntries(request, responses)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		out = encodeEntriesResponse(out[:0], response, err)
		if _, err := c.Write(out); err != nil {
			return
		}
	}
}

// HandleAppendEntries passes a request on to hraft, and returns its response.
func (t *Transport) HandleAppendEntries(
	request *hraft.AppendEntriesRequest, responses chan hraft.RPCResponse,
) (*hraft.AppendEntriesResponse, error) {
	if fromDeposedLeader(request) { // an older version may send it
		return &hraft.AppendEntriesResponse{RPCHeader: t.Header()}, ErrDeposed
	}
	if isHeartbeat(request) {
		response, err := t.handleHeartbeat(request, responses)
		if err == nil {
			response.NoRetryBackoff = t.reception.busy()
		}
		return response, err
	}
	t.reception.handling.Add(1)
	defer t.reception.handling.Add(-1)
	if !t.acquireLog() {
		return nil, net.ErrClosed
	}
	defer t.releaseLog()
	if err := t.checkHistory(request); err != nil {
		return &hraft.AppendEntriesResponse{RPCHeader: t.Header()}, err
	}
	return t.appendEntries(request, responses)
}

var errBusy = errors.New("raft: member is busy writing")

// receive passes on the messages from hraft's own streams. A vote request waits
// until this member may vote, and no other message waits behind it.
func (t *Transport) receive() {
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			if request, ok := rpc.Command.(*hraft.InstallSnapshotRequest); ok {
				t.work.Go(func() { rpc.Respond(t.HandleInstallSnapshot(request, rpc.Reader)) })
				continue
			}
			if !isVoteRequest(rpc) || t.votes() {
				t.deliver(rpc)
				continue
			}
			t.work.Go(func() {
				if err := t.awaitMayVote(); err != nil {
					rpc.Respond(nil, err)
					return
				}
				t.deliver(rpc)
			})
		case <-t.closed:
			return
		}
	}
}

// deliver passes a message to hraft. The order to start an election is refused
// if hraft is busy for so long that the leader has given up: a late election
// would only disturb it.
func (t *Transport) deliver(rpc hraft.RPC) {
	t.acceptVoteRequest(rpc)
	var expired <-chan time.Time
	if _, ok := rpc.Command.(*hraft.TimeoutNowRequest); ok {
		expired = time.After(t.config.LeaderTimeout)
	}
	select {
	case t.inbox <- rpc:
	case <-expired:
		rpc.Respond(nil, errBusy)
	case <-t.closed:
	}
}

// Consumer returns the messages of other members to hraft.
func (t *Transport) Consumer() <-chan hraft.RPC { return t.inbox }
