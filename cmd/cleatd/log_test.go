// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// startLoggingTo runs cleatd with a pipe as its standard error that is full, or closed.
func startLoggingTo(t *testing.T, closed bool, args ...string) *process {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	size, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0)
	if err == nil {
		_, err = w.Write(make([]byte, size))
	}
	if err == nil && closed {
		err = r.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	socket := filepath.Join(dir, "cleat.sock")
	flags := []string{"--data-dir", filepath.Join(dir, "data"), "--socket", socket, "--listen-client", "127.0.0.1:0"}
	cmd := exec.Command(os.Args[0], append(flags, args...)...)
	cmd.Stderr = w
	p := launchCommand(t, []string{"ETCD_NAME=ignored"}, cmd)
	p.socket = socket
	return p
}

func TestLog_WithoutAReaderStopsNothing(t *testing.T) {
	for name, closed := range map[string]bool{"the reader hangs": false, "the reader has exited": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startLoggingTo(t, closed)
			if _, err := p.client().Put(limited(t), "foo", "bar"); err != nil {
				t.Fatal(err)
			}
			if code := p.end(syscall.SIGTERM); code != 0 {
				t.Errorf("exit code %d after SIGTERM", code)
			}
			if code := startLoggingTo(t, closed, "--max-txn-ops", "many").code(); code != 2 {
				t.Errorf("exit code %d after an error", code)
			}
		})
	}
}
