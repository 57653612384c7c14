// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// lockSuffix makes the path of the lock file from that of the socket. The file is not in the data
// directory, because a command may unmount that.
const lockSuffix = ".turn"

// host reads what the member's machine is doing. A file that cannot be examined counts as a sign
// of downtime, so an error can only prolong a turn.
type host struct {
	lockFile string
	runDir   string
}

// createLockFile returns the name of the lock file in its directory. Only the member's user and
// root can open it, so nobody else can prolong a turn. It is never deleted: a lock on a deleted
// file could not be seen.
func (h host) createLockFile() (name string, err error) {
	f, err := os.OpenFile(h.lockFile, os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return "", err
	}
	_ = f.Close() // nothing was written
	return filepath.Base(h.lockFile), nil
}

// commandRuns reports whether a cleatctl maintain holds the lock file.
func (h host) commandRuns() bool {
	f, err := os.Open(h.lockFile)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer f.Close()
	return syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) != nil
}

// shutdownPending describes a sign that the machine is going to shut down, or is "" without one.
//
// systemd-logind keeps the first file from "shutdown +MINUTES" until that is canceled.
// systemd-user-sessions creates the second early in every shutdown, once the users' sessions have
// exited, and deletes it at the end of a boot.
func (h host) shutdownPending() string {
	switch {
	case h.mayHave("systemd/shutdown/scheduled"):
		return "a shutdown is scheduled"
	case h.mayHave("nologin"):
		return "its machine is booting or shutting down (/run/nologin exists)"
	}
	return ""
}

func (h host) mayHave(name string) bool {
	_, err := os.Lstat(filepath.Join(h.runDir, name))
	return !errors.Is(err, fs.ErrNotExist)
}
