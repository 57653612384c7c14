// SPDX-License-Identifier: Apache-2.0

//go:build unix

package shell

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// command runs in a process group of its own: an interrupt in the terminal does not
// reach it, and a timeout kills the whole group.
func command(ctx context.Context, text string) *exec.Cmd {
	run := exec.CommandContext(ctx, "/bin/sh", "-c", text)
	run.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	run.Cancel = func() error { return syscall.Kill(-run.Process.Pid, syscall.SIGKILL) }
	return run
}

// foreground sets a trap, so that the shell survives a Ctrl-C that the command handles.
func foreground(text, path string) *exec.Cmd {
	return exec.Command("/bin/sh", "-c", "trap : INT; "+text+` "$1"`, "sh", path)
}

func capture(run *exec.Cmd, to io.Writer) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	run.Stdout, run.Stderr = w, w
	if err := errors.Join(run.Start(), w.Close()); err != nil {
		return err
	}
	copied := make(chan error)
	go func() {
		_, err := io.Copy(to, r)
		copied <- err
	}()
	err = run.Wait()
	_ = r.SetReadDeadline(time.Now().Add(outputDelay)) // pipes support deadlines
	if errors.Is(<-copied, os.ErrDeadlineExceeded) {
		discard(r)
	}
	return err
}

// discard passes a pipe to a process that reads it until the last writer exits, which may
// be after cleatctl. Without a reader, SIGPIPE would kill a daemon at its next message.
func discard(pipe *os.File) {
	reader := command(context.Background(), "cat <&3 >/dev/null &")
	reader.Dir, reader.ExtraFiles = "/", []*os.File{pipe}
	_ = reader.Run() // the result of the user's command does not depend on it
}
