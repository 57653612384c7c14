// SPDX-License-Identifier: Apache-2.0

package accept

import (
	"errors"
	"fmt"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Peer is the process that connected to a Unix socket, as it was at that time.
type Peer struct {
	UID  uint32
	GIDs []uint32 // primary group first
}

// PeerOf asks the kernel who has connected to a Unix socket.
func PeerOf(c net.Conn) (Peer, error) {
	socket, ok := c.(syscall.Conn)
	if !ok || c.LocalAddr().Network() != "unix" {
		return Peer{}, fmt.Errorf("peer credentials: %T is not a Unix socket connection", c)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return Peer{}, fmt.Errorf("peer credentials: %w", err)
	}
	var (
		p    Peer
		fail error
	)
	err = raw.Control(func(fd uintptr) {
		var u *unix.Ucred
		u, fail = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if fail != nil {
			return
		}
		var groups []uint32
		groups, fail = peerGroups(int(fd))
		p = Peer{UID: u.Uid, GIDs: append([]uint32{u.Gid}, groups...)}
	})
	if err := errors.Join(err, fail); err != nil {
		return Peer{}, fmt.Errorf("peer credentials: %w", err)
	}
	return p, nil
}

// peerGroups returns the supplementary groups: without them "usermod -aG" would
// have no effect. If the buffer is too small, the kernel returns the size it
// needs.
func peerGroups(fd int) ([]uint32, error) {
	groups := make([]uint32, 32)
	for {
		size := uint32(len(groups)) * 4
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(&groups[0])), uintptr(unsafe.Pointer(&size)), 0)
		switch {
		case errno == 0:
			return groups[:size/4], nil
		case errno == unix.ERANGE && int(size/4) > len(groups):
			groups = make([]uint32, size/4)
		default:
			return nil, errno
		}
	}
}
