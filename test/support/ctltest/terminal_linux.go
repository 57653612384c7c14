// SPDX-License-Identifier: Apache-2.0

package ctltest

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// OpenTerminal returns both ends of a terminal.
func OpenTerminal(t *testing.T) (terminal, program *os.File) {
	t.Helper()
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skipf("no terminal is available: %v", err)
	}
	t.Cleanup(func() { _ = terminal.Close() })
	fd := int(terminal.Fd())
	n, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Skipf("no terminal is available: %v", err)
	}
	program, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skipf("no terminal is available: %v", err)
	}
	t.Cleanup(func() { _ = program.Close() })
	return terminal, program
}

// RunOnTerminal returns the standard output of a command line on a terminal. The output must fit
// into the terminal's buffer.
func RunOnTerminal(t *testing.T, line ...string) string {
	t.Helper()
	terminal, stdout := OpenTerminal(t)
	program(append([]string{"cleatctl"}, line...), strings.NewReader(""), stdout, io.Discard)
	_ = stdout.Close()
	text, _ := io.ReadAll(terminal) // it fails after the last byte
	return strings.ReplaceAll(string(text), "\r", "")
}
