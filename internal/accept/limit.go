// SPDX-License-Identifier: Apache-2.0

package accept

import "sync"

// MaxIdle is how many connections of one kind a [Limit] admits.
const MaxIdle = 256

// OverTCP is the kind of all callers whose user is unknown.
const OverTCP = -1

// Limit counts the connections that are refused or have sent nothing yet, at a listener to which
// everybody on the machine may connect. Nobody may take all file descriptors there. The zero
// value is ready, and its methods may be called concurrently.
type Limit struct {
	mu    sync.Mutex
	count map[int64]int // by kind; under mu
}

// Add counts a connection until release is called, which may happen more than once. kind is a
// user ID, or negative. Add returns false if there are too many of that kind.
func (l *Limit) Add(kind int64) (release func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count[kind] == MaxIdle {
		return nil, false
	}
	if l.count == nil {
		l.count = map[int64]int{}
	}
	l.count[kind]++
	return sync.OnceFunc(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.count[kind]--
		if l.count[kind] == 0 {
			delete(l.count, kind)
		}
	}), true
}
