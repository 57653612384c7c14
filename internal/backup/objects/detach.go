// SPDX-License-Identifier: Apache-2.0

package objects

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/internal/filesystem"
)

const (
	// grace is how long a canceled operation has to remove its temporary file.
	grace = time.Second
	// maxAbandoned limits the operations that hang in one directory. Each holds a thread.
	maxAbandoned = 64
)

// abandoned has an *atomic.Int64 for each directory. It is global because callers open a
// directory anew for each request.
var abandoned sync.Map

// Detach runs an operation on a directory in a goroutine, because nothing interrupts a
// system call on a network file system whose server is away. If ctx is done and the
// operation does not return within a second, or another hangs already, Detach abandons it.
// While too many abandoned operations hang in the directory, it starts no other.
//
// An abandoned operation may continue at any time, when the caller has closed its store or
// reused its buffers. So it must reach all that is the caller's through the gate.
func Detach[T any](ctx context.Context, dir string, operation func(Gate) (T, error)) (none T, _ error) {
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}
	counter, _ := abandoned.LoadOrStore(filepath.Clean(dir), new(atomic.Int64))
	hanging := counter.(*atomic.Int64)
	if n := hanging.Load(); n >= maxAbandoned {
		return none, fmt.Errorf("%d earlier operations still hang in %s: check its file server; if you have mounted it again, restart cleatd", n, dir)
	}
	var result T
	var err error
	gate, done := Gate{ctx, make(chan struct{}, 1)}, make(chan struct{})
	user := filesystem.CurrentUser() // a restore reads as another user than it writes
	go func() {
		defer close(done)
		filesystem.AsUser(user, func() { result, err = operation(gate) })
	}()
	select {
	case <-done:
		return result, err
	case <-ctx.Done():
	}
	if hanging.Load() == 0 { // otherwise each step of a stop would wait again
		select {
		case <-done:
			return result, err
		case <-time.After(grace):
		}
	}
	gate.busy <- struct{}{} // waits for a call in flight; later ones see that ctx is done
	<-gate.busy
	hanging.Add(1)
	go func() {
		<-done
		hanging.Add(-1)
	}()
	return none, fmt.Errorf("%s does not respond: %w", dir, context.Cause(ctx))
}

// Gate lets an operation call its caller's functions until the context is done. No such call
// is in flight or begins after [Detach] has returned.
type Gate struct {
	ctx  context.Context
	busy chan struct{} // full during a call
}

// Call returns call behind the gate.
func (g Gate) Call(call func() error) func() error {
	return func() error {
		g.busy <- struct{}{}
		defer func() { <-g.busy }()
		if g.ctx.Err() != nil {
			return context.Cause(g.ctx)
		}
		return call()
	}
}

// transfer is Call for a Read or a Write.
func (g Gate) transfer(call func([]byte) (int, error)) func([]byte) (int, error) {
	return func(p []byte) (n int, err error) {
		err = g.Call(func() (err error) {
			n, err = call(p)
			return err
		})()
		return n, err
	}
}
