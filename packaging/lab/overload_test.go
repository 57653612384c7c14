// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"math"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

// overload runs loads on limited members, and watches their memory. The loads themselves are
// in loads_test.go.
type overload struct {
	t       *testing.T
	limit   int              // of each member's cgroup, in bytes
	members []*limitedMember // the leader, a follower and the newcomer
	began   time.Time
	loads   []*load
	conns   []*grpc.ClientConn
	peaks   map[*limitedMember]int // of anonymous memory; only monitor writes it

	ctx     context.Context // of all requests; canceled when the loads stop or a member exits
	cancel  context.CancelCauseFunc
	clients sync.WaitGroup
}

// overloadTimeout limits a whole overload, in which every step competes with all others.
const overloadTimeout = 10 * time.Minute

// newOverload logs the loads' results and the members' peaks at the end of the test.
func newOverload(t *testing.T, limit int, members ...*limitedMember) *overload {
	o := &overload{t: t, limit: limit, members: members, began: time.Now(), peaks: make(map[*limitedMember]int)}
	bounded, release := context.WithTimeout(t.Context(), overloadTimeout)
	o.ctx, o.cancel = context.WithCancelCause(bounded)
	var monitoring sync.WaitGroup
	monitoring.Go(o.monitor)
	t.Cleanup(func() {
		o.stop()
		release()
		monitoring.Wait()
		for _, l := range o.loads {
			t.Log(l)
		}
		for _, m := range members {
			t.Logf("%s had at most %d of %d MiB in anonymous memory", m.name, o.peaks[m]>>20, limit>>20)
		}
	})
	return o
}

// monitor records the peaks until the test ends, and stops the loads if a member exits.
func (o *overload) monitor() {
	for tick := time.Tick(20 * time.Millisecond); o.t.Context().Err() == nil; <-tick {
		for _, m := range o.members {
			bytes, err := m.anonymousMemory()
			if err != nil {
				o.cancel(fmt.Errorf("%s has exited", m.name))
			}
			o.peaks[m] = max(o.peaks[m], bytes)
		}
	}
}

// await waits until a condition holds. It fails the test as soon as a member exits or a load fails.
func (o *overload) await(what string, holds func() error) {
	o.t.Helper()
	for tick := time.Tick(100 * time.Millisecond); ; <-tick {
		err := holds()
		if cause := context.Cause(o.ctx); cause != nil {
			for _, m := range o.members {
				m.wantNotKilled()
			}
			o.t.Fatalf("%v; the test waited until %s: %v", cause, what, err)
		}
		if err == nil {
			o.t.Logf("after %v: %s", time.Since(o.began).Round(time.Second), what)
			return
		}
	}
}

// stop cancels all requests and closes the clients' connections.
func (o *overload) stop() {
	o.cancel(context.Canceled)
	o.clients.Wait()
	for _, conn := range o.conns {
		_ = conn.Close() // fails only the second time
	}
}

// load counts the outcomes of one kind of request.
type load struct {
	name string

	mu       sync.Mutex // guards the fields below
	served   int
	refusals map[string]int // by message
}

func (o *overload) newLoad(name string) *load {
	l := &load{name: name, refusals: make(map[string]int)}
	o.loads = append(o.loads, l)
	return l
}

// repeat starts a client that sends a request until the loads stop. It backs off for longer
// after each refusal, so the loads adapt to the speed of the machine.
func (o *overload) repeat(l *load, request func(context.Context) error) {
	o.clients.Go(func() {
		for delay := time.Second; o.ctx.Err() == nil; {
			if !o.send(l, request) {
				o.backOff(delay)
				delay *= 2
			}
		}
	})
}

// times starts a client that sends a request until it was served n times.
func (o *overload) times(n int, l *load, request func(context.Context) error) {
	o.clients.Go(func() {
		for n > 0 && o.ctx.Err() == nil {
			if o.send(l, request) {
				n--
			} else {
				o.backOff(time.Second)
			}
		}
	})
}

func (o *overload) once(l *load, request func(context.Context) error) { o.times(1, l, request) }

// send counts the outcome of a request. An error that is no refusal fails the test.
func (o *overload) send(l *load, request func(context.Context) error) (served bool) {
	err := request(o.ctx)
	switch {
	case o.ctx.Err() != nil:
	case err == nil || isRefusal(err):
		l.count(err)
	default:
		o.cancel(fmt.Errorf("%s: %w", l.name, err))
	}
	return err == nil
}

func (o *overload) backOff(delay time.Duration) {
	select {
	case <-time.After(delay):
	case <-o.ctx.Done():
	}
}

// isRefusal reports whether an overloaded member may return the error: it has no memory for
// the request, the request has waited too long, or the member has closed the connection.
func isRefusal(err error) bool {
	code := status.Code(err)
	return code == codes.ResourceExhausted || code == codes.Unavailable || code == codes.DeadlineExceeded
}

func (l *load) count(refusal error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if refusal == nil {
		l.served++
		return
	}
	l.refusals[fmt.Sprintf("%.70s", status.Convert(refusal).Message())]++
}

func (l *load) counts() (served, refused int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.refusals {
		refused += n
	}
	return l.served, refused
}

// wantServed returns an error until n requests were served.
func (l *load) wantServed(n int) error {
	if served, _ := l.counts(); served < n {
		return fmt.Errorf("%v, want %d served", l, n)
	}
	return nil
}

// wantSaturated is wantServed, but also accepts a refusal after some requests were served.
func (l *load) wantSaturated(n int) error {
	if served, refused := l.counts(); served > 0 && refused > 0 {
		return nil
	}
	return l.wantServed(n)
}

func (l *load) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fmt.Sprintf("%s: %d served, refused: %v", l.name, l.served, l.refusals)
}

// dial returns n connections of a new user to each of the two members that get the loads. The
// members alternate. A connection is opened by its first request.
func (o *overload) dial(user string, n int) (conns []*grpc.ClientConn) {
	o.t.Helper()
	config := o.members[0].issueCertificate(user)
	addresses := []string{o.members[0].clientAddress(), o.members[1].clientAddress()}
	for i := range 2 * n {
		conns = append(conns, dialTLS(o.t, addresses[i%2], config))
	}
	o.conns = append(o.conns, conns...)
	return conns
}

// dialTLS returns a connection with fixed flow-control windows, so that a response which
// the client does not read stays at the member.
func dialTLS(t testing.TB, address string, config *tls.Config) *grpc.ClientConn {
	t.Helper()
	return dialGRPC(t, address, grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithStaticConnWindowSize(1<<20))
}

func dialGRPC(t testing.TB, target string, options ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(target, append(options, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// randomBytes returns a value that cannot be compressed.
func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}
