// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/reason"
)

// exitWithParent stops a child when this process is killed. Only Linux has it, as it has cleatd.
var exitWithParent *syscall.SysProcAttr

// RunRestore runs "cleatd restore" on this machine, and shows the progress that cleatd
// writes to file descriptor 3. env has more variables for it. The error has the reason that
// cleatd has written there, if any.
func RunRestore(
	ctx context.Context, c *cli.Context, stdout, stderr io.Writer, source string, flags []string, env ...string,
) error {
	daemon, err := FindCleatd()
	if err != nil {
		return err
	}
	reading, writing, err := os.Pipe()
	if err != nil {
		return err
	}
	defer reading.Close()
	var said bytes.Buffer // printed at the end, so that it does not mix with the progress line
	args := slices.Concat([]string{"restore"}, flags, []string{"--progress-fd", "3", "--", source})
	run := exec.CommandContext(ctx, daemon, args...)
	run.Stdin, run.Stdout, run.Stderr, run.ExtraFiles = os.Stdin, stdout, &said, []*os.File{writing}
	run.SysProcAttr, run.Env = exitWithParent, append(os.Environ(), env...)
	err = run.Start()
	_ = writing.Close() // this program's copy, so that the pipe ends with cleatd
	if err != nil {
		return err
	}
	bar := terminal.StartProgress(c, "restoring", terminal.FormatBytes)
	cause := reason.None
	for lines := bufio.NewScanner(reading); lines.Scan(); {
		var done, total int64
		if n, _ := fmt.Sscan(lines.Text(), &done, &total); n == 2 { // the last line may be incomplete
			bar.Set(done, total)
		}
		if name, found := strings.CutPrefix(lines.Text(), reason.LinePrefix); found {
			cause = reason.Reason(name)
		}
	}
	err = run.Wait()
	bar.Close()
	_, _ = stderr.Write(said.Bytes()) // standard error may be closed
	if ended := (*exec.ExitError)(nil); errors.As(err, &ended) {
		return reason.Wrap(cause, fmt.Errorf("restore: %s exited with code %d, see above", daemon, ended.ExitCode()))
	}
	return err
}
