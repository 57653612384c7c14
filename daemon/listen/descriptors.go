// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"math"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
)

// Connections cannot take the file descriptors that the process needs for its files. All
// listeners share a pool: RLIMIT_NOFILE less a reserve. The reserve is divided as follows:
//
//	1/2   the store
//	1/4   the log, dialed connections and the rest
//	1/12  each for the Unix socket, other members and probes, when the pool is empty
//
// So the administrator and the other members still connect when clients have taken all
// they can. A connection for which nothing is left is closed at once.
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

// usage counts the file descriptors of open connections.
type usage struct{ pool, socket, peer, metrics atomic.Int64 }

// take charges a file descriptor to a listener. It returns the counter that has it, or
// nil if none are left.
func (u *usage) take(name string) *atomic.Int64 {
	limit, reserve := descriptors()
	if addUpTo(&u.pool, limit-reserve) {
		return &u.pool
	}
	share := map[string]*atomic.Int64{Socket: &u.socket, Peer: &u.peer, Metrics: &u.metrics}[name]
	if share != nil && addUpTo(share, reserve/12) {
		return share
	}
	return nil
}

func addUpTo(used *atomic.Int64, limit int) bool {
	if used.Add(1) > int64(limit) {
		used.Add(-1)
		return false
	}
	return true
}

// limited makes a listener with a name, such as Client, respect the reserve.
func (ls *Set) limited(name string, l net.Listener) *Listener {
	return &Listener{Listener: l, admit: func(c net.Conn) net.Conn {
		if used := ls.usage.take(name); used != nil {
			return counted(c, sync.OnceFunc(func() { used.Add(-1) }))
		}
		ls.refused.Add(1)
		ls.warnings.Do(func() {
			limit, _ := descriptors()
			ls.log.Warn("connections are refused for lack of file descriptors; look for a client that leaks them, or raise LimitNOFILE", "listener", name, "limit", limit)
		})
		return nil
	}}
}

// counted returns a connection whose Close calls release. It embeds the concrete type, and
// so keeps SyscallConn, CloseWrite and writev.
func counted(c net.Conn, release func()) net.Conn {
	switch c := c.(type) {
	case *net.TCPConn:
		return &tcpConn{c, release}
	case *net.UnixConn:
		return &unixConn{c, release}
	}
	release() // a simulated connection has no file descriptor
	return c
}

type tcpConn struct {
	*net.TCPConn
	release func()
}

func (c *tcpConn) Close() error {
	defer c.release()
	return c.TCPConn.Close()
}

type unixConn struct {
	*net.UnixConn
	release func()
}

func (c *unixConn) Close() error {
	defer c.release()
	return c.UnixConn.Close()
}
