// SPDX-License-Identifier: Apache-2.0

package systemd

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/daemon/cluster"
)

// A member that hangs in Apply must not notify the watchdog. One that is idle,
// or behind but making progress, within one entry too, must.
func TestWatchdog_NotifiedOnlyWhileEntriesAreApplied(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	t.Setenv("WATCHDOG_USEC", "20000")

	ctx, cancel := context.WithCancel(t.Context())
	// Each check waits for the test's answer.
	checks := make(chan cluster.Progress)
	progress := func() cluster.Progress {
		select {
		case progress := <-checks:
			return progress
		case <-ctx.Done():
			return cluster.Progress{}
		}
	}
	var logged strings.Builder
	ended := make(chan error, 1)
	go func() { ended <- Notifier{Log: slog.New(slog.NewTextHandler(&logged, nil))}.watchdog(ctx, progress) }()
	fed := func() {
		t.Helper()
		buf := make([]byte, 100)
		if err := systemd.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if n, err := systemd.Read(buf); err != nil || string(buf[:n]) != "WATCHDOG=1" {
			t.Fatalf("systemd received %q, %v", buf[:n], err)
		}
	}
	at := func(committed, applied, steps uint64) cluster.Progress {
		return cluster.Progress{Committed: committed, Applied: applied, Steps: steps}
	}
	for _, progress := range []cluster.Progress{at(7, 7, 0), at(7, 7, 0), at(9, 8, 0), at(12, 9, 0), at(50, 10, 0), at(50, 10, 1), at(50, 10, 2)} {
		checks <- progress
		fed()
	}
	for range 5 {
		checks <- at(60, 10, 2)
	}
	checks <- at(60, 11, 2) // taken when the five before are done with
	fed()
	if n := drain(t, systemd); n != 0 {
		t.Errorf("a hung member fed the watchdog %d times", n)
	}
	cancel()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(logged.String(), "watchdog notification withheld") {
		t.Errorf("the log does not say so: %s", logged.String())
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
