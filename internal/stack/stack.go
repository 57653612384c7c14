// SPDX-License-Identifier: Apache-2.0

// Package stack grows the stack of a new goroutine while that is cheap.
package stack

import "runtime"

// roomBytes is about what a request, or an exchange over TLS, takes of a stack.
const roomBytes = 3 << 10

// Grow makes room on the goroutine's stack for a whole request. Growing it in the
// middle of one takes longer, because Go then looks up each function that is running.
//
//go:noinline
func Grow() {
	var room [roomBytes]byte
	runtime.KeepAlive(&room)
}
