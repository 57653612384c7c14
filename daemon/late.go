// SPDX-License-Identifier: Apache-2.0

package daemon

import "sync/atomic"

// late holds a dependency that a later step of the start creates. It breaks the cycles between
// the parts of a member. It is safe for concurrent use, because tasks and other members may
// read it while the start continues.
type late[T any] struct{ value atomic.Pointer[T] }

func (l *late[T]) set(value T) { l.value.Store(&value) }

// get returns the zero value until set is called.
func (l *late[T]) get() (value T) {
	if p := l.value.Load(); p != nil {
		return *p
	}
	return value
}
