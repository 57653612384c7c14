// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"math"
	"net"
	"syscall"
)

// Connections cannot take the file descriptors that the process needs for its files. The
// kernel hands out the lowest free number, so nothing is counted: a connection whose number
// is too close to RLIMIT_NOFILE is closed at once.
//
//	0 ─ network clients ─┼─ Unix socket ─┼─ members, probes ─┼─ store, log, dialing ─ limit
//	                     └─ the reserve: 1/8             1/8                     3/4 ─┘
//
// Each may also use what is to its left. So the administrator and the other members still
// connect when clients have taken all they can.
const maxReserve = 2048

func descriptors() (limit, reserve int) {
	var l syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l) != nil {
		return math.MaxInt32, maxReserve
	}
	limit = int(min(l.Cur, math.MaxInt32))
	return limit, min(limit/2, maxReserve)
}

// StoreFiles returns how many files the store may keep open.
func StoreFiles() int {
	_, reserve := descriptors()
	return reserve / 2
}

// Refused returns how many connections were closed for lack of file descriptors.
func (ls *Set) Refused() uint64 { return ls.refused.Load() }

// limited makes a listener with a name, such as Client, respect the reserve.
func (ls *Set) limited(name string, l net.Listener) *Listener {
	return &Listener{Listener: l, admit: func(c net.Conn) bool {
		limit, reserve := descriptors()
		switch name {
		case Socket:
			reserve -= reserve / 8
		case Peer, Metrics:
			reserve -= reserve / 4
		}
		if descriptorOf(c) < limit-reserve {
			return true
		}
		ls.refused.Add(1)
		ls.warnings.Do(func() {
			ls.log.Warn("connections are refused for lack of file descriptors; look for a client that leaks them, or raise LimitNOFILE", "listener", name, "limit", limit)
		})
		return false
	}}
}

func descriptorOf(c net.Conn) (number int) {
	if socket, ok := c.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { number = int(fd) }) // fails only if it is closed
		}
	}
	return number
}
