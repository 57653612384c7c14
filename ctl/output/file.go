// SPDX-License-Identifier: Apache-2.0

package output

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/internal/durable"
)

// IsStdout reports whether path is "-", or a name under which a process opens its own
// standard output. Commands then keep their messages out of the data.
func IsStdout(path string) bool {
	return path == "-" || path == "/dev/stdout" || path == "/dev/fd/1" || path == "/proc/self/fd/1"
}

// CheckExportPath refuses to replace a file with content, unless the command's --force is set.
func CheckExportPath(c *cli.Context, path string) error {
	info, err := os.Stat(path)
	if err == nil && !IsStdout(path) && info.Mode().IsRegular() && info.Size() > 0 && !c.Bool("force") {
		return fmt.Errorf("%s exists and may have edits: use another name, or --force to replace it", path)
	}
	return nil
}

// WriteFile writes a whole file. A replaced file keeps its owner, group and mode,
// so that the programs that read it still can. The mode applies to a new file only, not
// to a pipe or standard output.
func WriteFile(stdout io.Writer, path string, content []byte, mode os.FileMode) error {
	return WriteOwnedFile(stdout, path, content, mode, durable.KeepOwner)
}

// WriteOwnedFile is WriteFile for a file that gets an owner.
func WriteOwnedFile(stdout io.Writer, path string, content []byte, mode os.FileMode, owner durable.Owner) error {
	err := Replace(stdout, path, func(to io.Writer) error {
		if _, err := to.Write(content); err != nil || IsStdout(path) {
			return err
		}
		return to.(*durable.File).SetAccess(mode, owner)
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// WritePrivateFile writes a whole file that only the user can read, even if it replaces one
// that others could.
func WritePrivateFile(stdout io.Writer, path string, content []byte) error {
	return Replace(stdout, path, func(to io.Writer) error {
		_, err := to.Write(content)
		return err
	})
}

// Replace lets write fill a file that the user has named. An existing file, or the target of
// a symbolic link, is replaced only if write succeeds. A pipe is written directly, and so is
// stdout if IsStdout(path).
func Replace(stdout io.Writer, path string, write func(io.Writer) error) error {
	if IsStdout(path) {
		return write(stdout)
	}
	if err := cmdline.CheckNewPath(path); err != nil {
		return err
	}
	f, err := durable.Create(path)
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		return errors.Join(err, f.Discard())
	}
	return f.Commit()
}
