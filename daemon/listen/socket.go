// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
)

const socketGroup = "cleat"

// listenUnix opens the Unix socket. It replaces a socket file that a killed
// process has left, but not one on which a process listens.
func listenUnix(path string) (net.Listener, error) {
	defer syscall.Umask(syscall.Umask(0o022)) // the socket's group must reach it
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, socketError(err)
	}
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, socketError(err)
	case info.Mode().Type() != fs.ModeSocket:
		return nil, fmt.Errorf("%w: socket: %s exists and is not a socket", settings.ErrConfig, path)
	default:
		if c, err := net.DialTimeout("unix", path, time.Second); err == nil {
			_ = c.Close()
			return nil, fmt.Errorf("socket: another process listens on %s", path)
		}
		if err := os.Remove(path); err != nil {
			return nil, socketError(err)
		}
	}
	// The umask denies access to others until the socket has its group and mode.
	old := syscall.Umask(0o177)
	l, err := net.Listen("unix", path)
	syscall.Umask(old)
	if err != nil {
		return nil, socketError(err)
	}
	if err := shareWithGroup(path); err != nil {
		_ = l.Close()
		return nil, socketError(err)
	}
	return l, nil
}

func socketError(err error) error { return datadir.SettingError("socket", err) }

func shareWithGroup(path string) error {
	if g, err := user.LookupGroup(socketGroup); err == nil {
		if gid, err := strconv.Atoi(g.Gid); err == nil {
			_ = os.Chown(path, -1, gid) // fails unless this user is root or in the group
		}
	}
	return os.Chmod(path, 0o660)
}

// OpenSocketToAll lets every user of the machine connect to the Unix socket, or with false
// reverses that. It leaves the group's permissions alone: an administrator may have closed the
// socket to it.
func (ls *Set) OpenSocketToAll(open bool) error {
	var others fs.FileMode
	if open {
		others = 0o006
	}
	var errs []error
	for _, l := range ls.socket {
		path := l.Addr().String()
		info, err := os.Stat(path)
		if err == nil && (info.Mode()&0o002 != 0) != open {
			err = os.Chmod(path, info.Mode().Perm()&^0o007|others)
		}
		if open || !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// AuthorizeSocketUser returns the function that decides who may use the Unix
// socket: root, the daemon's own user, and members of the socket's group. All
// of them act as root of the cluster.
func AuthorizeSocketUser(path string, own int) func(uid uint32, gids []uint32) (state.Identity, error) {
	return func(uid uint32, gids []uint32) (state.Identity, error) {
		root := state.Identity{Root: true, Name: "root"}
		if uid == 0 || uid == uint32(own) {
			return root, nil
		}
		info, err := os.Stat(path)
		if err != nil {
			return state.Identity{}, fmt.Errorf("cannot read the socket's group: %w", err)
		}
		gid := info.Sys().(*syscall.Stat_t).Gid
		if slices.Contains(gids, gid) {
			return root, nil
		}
		return state.Identity{}, fmt.Errorf("uid %d is neither root nor in group %s: run as root, or join the group and log in again",
			uid, groupName(gid))
	}
}

func groupName(gid uint32) string {
	id := strconv.FormatUint(uint64(gid), 10)
	if g, err := user.LookupGroupId(id); err == nil {
		return g.Name
	}
	return id
}
