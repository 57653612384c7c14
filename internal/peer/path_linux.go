// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// RoundTrips returns TCP's own measurements, which no busy process delays. They are unknown
// for a connection that is no TCP socket.
func (c *conn) RoundTrips() (shortest, recent time.Duration, known bool) {
	socket, isSocket := c.raw.(syscall.Conn)
	if !isSocket {
		return 0, 0, false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0, 0, false
	}
	_ = raw.Control(func(fd uintptr) { // it fails only if the connection is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			shortest = time.Duration(info.Min_rtt) * time.Microsecond
			recent = time.Duration(info.Rtt) * time.Microsecond
			known = true
		}
	})
	return shortest, recent, known
}
