// SPDX-License-Identifier: Apache-2.0

package filesystem

import (
	"os"
	"runtime"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// [AsUser] lets one goroutine access files as another user than the rest of its process. Linux
// keeps that identity for each thread.
//
// Only a command that root runs can change it; package daemon/systemd decides when.
// Package objects passes it on to the goroutines that access a directory.

// User is the user and the group by which the kernel checks access to files.
type User struct{ User, Group int }

// changed is set once a thread has had another ID. Until then this file calls neither setfsuid nor
// setfsgid, which the service's sandbox forbids even for reading the ID.
var changed atomic.Bool

// AsUser runs act with an ID, which applies to the files that act opens on its own goroutine. Calls must
// not be nested.
func AsUser(id User, act func()) {
	if id == effective() {
		act()
		return
	}
	changed.Store(true)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	set(id)
	defer func() { set(effective()) }()
	act()
}

// CurrentUser returns the ID of the calling goroutine.
func CurrentUser() User {
	if !changed.Load() {
		return effective()
	}
	user, _ := unix.SetfsuidRetUid(-1) // -1 changes nothing, and the calls cannot fail
	group, _ := unix.SetfsgidRetGid(-1)
	return User{user, group}
}

func effective() User { return User{os.Geteuid(), os.Getegid()} }

// set keeps core dumps disabled, which the kernel may enable when the ID changes. The calls report
// no errors: without the privilege, the ID stays as it is.
func set(id User) {
	_, _, _ = unix.Setfsgid(id.Group), unix.Setfsuid(id.User), unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
}
