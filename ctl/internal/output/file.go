// SPDX-License-Identifier: Apache-2.0

package output

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cleatd/cleat/ctl/internal/cmdline"
	"github.com/cleatd/cleat/internal/durable"
)

// File is a file that the user named. It replaces an existing file when it is
// complete; behind a symbolic link it replaces the target. It is written directly to
// a pipe, and to standard output if the name is "-".
type File struct {
	io.Writer
	file *durable.File // nil for standard output
}

// IsStdout also recognizes the names under which a process opens its own standard
// output, so that messages are kept out of the data.
func IsStdout(path string) bool {
	return path == "-" || path == "/dev/stdout" || path == "/dev/fd/1" || path == "/proc/self/fd/1"
}

func Create(stdout io.Writer, path string) (*File, error) {
	if IsStdout(path) {
		return &File{Writer: stdout}, nil
	}
	if err := cmdline.CheckNewPath(path); err != nil {
		return nil, err
	}
	f, err := durable.Create(path)
	if err != nil {
		return nil, err
	}
	return &File{Writer: f, file: f}, nil
}

// Commit makes the file visible under its name.
func (o *File) Commit() error {
	if o.file == nil {
		return nil
	}
	return o.file.Commit()
}

// Discard keeps the existing file, if there is one.
func (o *File) Discard() error {
	if o.file == nil {
		return nil
	}
	return o.file.Discard()
}

// WriteFile writes a whole file. A replaced file keeps its owner, group and mode,
// so that the programs that read it still can. The mode applies to a new file only, not
// to a pipe or standard output.
func WriteFile(stdout io.Writer, path string, content []byte, mode os.FileMode) error {
	return WriteOwnedFile(stdout, path, content, mode, durable.KeepOwner)
}

// WriteOwnedFile is WriteFile for a file that gets an owner.
func WriteOwnedFile(stdout io.Writer, path string, content []byte, mode os.FileMode, owner durable.Owner) error {
	o, err := Create(stdout, path)
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	_, err = o.Write(content)
	if err == nil && o.file != nil {
		err = o.file.SetAccess(mode, owner)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, errors.Join(err, o.Discard()))
	}
	if err := o.Commit(); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// WritePrivateFile writes a whole file that only the user can read, even if it replaces one
// that others could.
func WritePrivateFile(stdout io.Writer, path string, content []byte) error {
	o, err := Create(stdout, path)
	if err != nil {
		return err
	}
	if _, err := o.Write(content); err != nil {
		return errors.Join(err, o.Discard())
	}
	return o.Commit()
}
