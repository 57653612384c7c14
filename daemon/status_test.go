// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// cleatctl shows the last status that systemd has received.
func TestStart_FailureIsTheLastStatus(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	o := testOptions(t, "/dev/null")
	for range 50 { // the start fails while its first report is being sent
		if _, err := Open(t.Context(), o); err == nil {
			t.Fatal("the member has started in /dev/null")
		}
		last := ""
		for !strings.Contains(last, "STOPPING=1") {
			buf := make([]byte, 1000)
			n, err := systemd.Read(buf)
			if err != nil {
				t.Fatal(err)
			}
			last = string(buf[:n])
		}
		if n := drain(t, systemd); n != 0 || !strings.Contains(last, "/dev/null") {
			t.Fatalf("%d more after %q", n, last)
		}
	}
}

// drain reads and counts the pending notifications.
func drain(t *testing.T, conn *net.UnixConn) int {
	t.Helper()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	err = raw.Read(func(fd uintptr) bool {
		buf := make([]byte, 100)
		for {
			if _, _, err := unix.Recvfrom(int(fd), buf, unix.MSG_DONTWAIT); err != nil {
				return true
			}
			n++
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}
