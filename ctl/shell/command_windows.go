// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"context"
	"errors"
	"io"
	"os/exec"
	"syscall"
)

// command passes the command as it is, because cmd.exe does not read Go's quotes.
func command(ctx context.Context, text string) *exec.Cmd {
	run := exec.CommandContext(ctx, "cmd.exe")
	run.SysProcAttr = &syscall.SysProcAttr{CmdLine: `cmd.exe /s /c "` + text + `"`}
	return run
}

func foreground(text, path string) *exec.Cmd {
	return command(context.Background(), text+` "`+path+`"`)
}

func capture(run *exec.Cmd, to io.Writer) error {
	run.Stdout, run.Stderr, run.WaitDelay = to, to, outputDelay
	if err := run.Run(); !errors.Is(err, exec.ErrWaitDelay) {
		return err
	}
	return nil
}
