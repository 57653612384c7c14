// SPDX-License-Identifier: Apache-2.0

//go:build integration

package objects

import (
	"os"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestDetach_KeepsTheFileSystemUserOfItsCaller(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const nobody = 65534
	runtime.LockOSThread()                                                            // the thread exits with the test
	if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, nobody, 0, 0); errno != 0 { // only of this thread
		t.Fatal(errno)
	}
	if err := unix.Setfsuid(nobody); err != nil {
		t.Fatal(err)
	}
	if user, err := Detach(t.Context(), "", func(Gate) (int, error) { return unix.SetfsuidRetUid(-1) }); err != nil || user != nobody {
		t.Errorf("the operation runs as %d, %v", user, err)
	}
}

// The filter of cleatd.service refuses setfsuid.
func TestDetach_KeepsItsUserInTheSandbox(t *testing.T) {
	runtime.LockOSThread() // the thread and its filter exit with the test
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SETFSUID, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Fatal(err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		t.Fatal(errno)
	}
	if user := fileSystemUser(); user != os.Geteuid() {
		t.Errorf("each operation would take a thread and disable core dumps, to run as user %d", user)
	}
}
