// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cleatd/cleat/internal/durable"
)

// outputFile is a file that the user named. It replaces an existing file when it is
// complete; behind a symbolic link it replaces the target. It is written directly to
// a pipe, and to standard output if the name is "-".
type outputFile struct {
	io.Writer
	file *durable.File // nil for standard output
}

// isStdout also recognizes the names under which a process opens its own standard
// output, so that messages are kept out of the data.
func isStdout(path string) bool {
	return path == "-" || path == "/dev/stdout" || path == "/dev/fd/1" || path == "/proc/self/fd/1"
}

func createOutputFile(stdout io.Writer, path string) (*outputFile, error) {
	if isStdout(path) {
		return &outputFile{Writer: stdout}, nil
	}
	if err := checkNewPath(path); err != nil {
		return nil, err
	}
	f, err := durable.Create(path)
	if err != nil {
		return nil, err
	}
	return &outputFile{Writer: f, file: f}, nil
}

// Commit makes the file visible under its name.
func (o *outputFile) Commit() error {
	if o.file == nil {
		return nil
	}
	return o.file.Commit()
}

// Discard keeps the existing file, if there is one.
func (o *outputFile) Discard() error {
	if o.file == nil {
		return nil
	}
	return o.file.Discard()
}

// writeOutputFile writes a whole file. A replaced file keeps its owner, group and mode,
// so that the programs that read it still can. The mode applies to a new file only, not
// to a pipe or standard output.
func writeOutputFile(stdout io.Writer, path string, content []byte, mode os.FileMode) error {
	return writeOwnedFile(stdout, path, content, mode, durable.KeepOwner)
}

// writeOwnedFile is writeOutputFile for a file that gets an owner.
func writeOwnedFile(stdout io.Writer, path string, content []byte, mode os.FileMode, owner durable.Owner) error {
	o, err := createOutputFile(stdout, path)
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

// writePrivateFile writes a whole file that only the user can read, even if it replaces one
// that others could.
func writePrivateFile(stdout io.Writer, path string, content []byte) error {
	o, err := createOutputFile(stdout, path)
	if err != nil {
		return err
	}
	if _, err := o.Write(content); err != nil {
		return errors.Join(err, o.Discard())
	}
	return o.Commit()
}
