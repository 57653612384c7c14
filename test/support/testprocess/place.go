// SPDX-License-Identifier: Apache-2.0

package testprocess

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// makeTarget builds the programs of a directory.
var makeTarget = map[string]string{
	"bin": "build", ".build": "life", ".build/peers": "peers", ".build/tools": "tools", ".build/minio": "minio",
	".build/kubernetes": "kube-apiserver", ".build/versions": "versions",
}

// Program returns the absolute path of a built program, which is given relative to
// the root of the checkout.
func Program(t testing.TB, name string) string {
	t.Helper()
	path := filepath.Join(checkoutRoot(t), name)
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("%v: run make %s", err, makeTarget[filepath.Dir(name)])
	}
	return path
}

// checkoutRoot searches upwards from the working directory. It does not look for go.mod,
// because the checkout has several modules.
func checkoutRoot(t testing.TB) string {
	t.Helper()
	start, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for dir := start; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "test", "support")); err == nil {
			return dir
		}
	}
	t.Fatalf("the working directory %s is outside the checkout", start)
	return ""
}

// TempDir returns a directory for the time of the test. Its path is short enough
// for a Unix socket, which that of t.TempDir may not be.
func TempDir(t testing.TB) string {
	t.Helper()
	return tempDirIn(t, "")
}

// MemoryDir is TempDir on a file system in memory, if that has room. On a disk that
// other tests and the compiler write to, the six syncs of a vote can outlast an election.
func MemoryDir(t testing.TB) string {
	t.Helper()
	const parent, room = "/dev/shm", 3 << 30 // cleatd keeps at most 2 GiB free
	var disk syscall.Statfs_t
	if err := syscall.Statfs(parent, &disk); err != nil || disk.Bavail*uint64(disk.Bsize) < room {
		return TempDir(t)
	}
	return tempDirIn(t, parent)
}

func tempDirIn(t testing.TB, parent string) string {
	t.Helper()
	dir, err := os.MkdirTemp(parent, "cleat")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// IsLeftover reports whether a name of the form PREFIX PID-REST belongs to a process that does not
// exist any more.
func IsLeftover(prefix, name string) bool {
	rest, found := strings.CutPrefix(name, prefix)
	if !found {
		return false
	}
	pid, _, _ := strings.Cut(rest, "-")
	_, err := os.Stat("/proc/" + pid)
	return os.IsNotExist(err)
}

// ClosedAddress returns a local address that refuses connections until the test ends.
// The port is bound and does not listen, so that no other program can take it.
func ClosedAddress(t testing.TB) string {
	t.Helper()
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	syscall.CloseOnExec(socket)
	t.Cleanup(func() { _ = syscall.Close(socket) })
	if err := syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	bound, err := syscall.Getsockname(socket)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprint("127.0.0.1:", bound.(*syscall.SockaddrInet4).Port)
}

// FreeAddress returns a local address for a program that cannot choose a free port itself, or
// that needs the same one after a restart. The port is below 32768, where the system's own
// choices begin. No other call returns it while this process lives, in any process.
func FreeAddress(t testing.TB) string {
	t.Helper()
	const first, count = 10_000, 17_000
	for range count {
		address := fmt.Sprint("127.0.0.1:", first+rand.IntN(count))
		if !reserve(address) {
			continue
		}
		if listener, err := net.Listen("tcp", address); err == nil {
			_ = listener.Close()
			return address
		}
	}
	t.Fatalf("no port of %d from %d on is free", count, first)
	return ""
}

// reservations keeps the sockets of reserve from the garbage collector, which would close them.
var reservations sync.Map

// reserve reports whether the caller is the first to ask for the address. It binds an abstract
// Unix socket of that name, which the kernel releases when the process ends.
func reserve(address string) bool {
	socket, err := net.Listen("unix", "@cleat-test/"+address)
	if err != nil {
		return false
	}
	reservations.Store(address, socket)
	return true
}
