// SPDX-License-Identifier: Apache-2.0

package render

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cleatd/cleat/ctl/shell"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/usertext"
)

// newFileMode is private, because any key may hold a secret.
const newFileMode = 0o600

// File describes a file that is written from a template.
type File struct {
	Template *Template
	Path     string
	Check    string        // a command with shell.Placeholder for the candidate; empty: none
	Run      string        // a command for after a change, such as a service's reload; empty: none
	Mode     fs.FileMode   // 0: as before
	Owner    durable.Owner // durable.KeepOwner: as before

	keepGroup bool // the group of Owner is only for a new file
}

// Validate reports what would fail only when the file is written.
func (f File) Validate() error {
	if f.Check != "" && !strings.Contains(f.Check, shell.Placeholder) {
		return fmt.Errorf("the check %q has no %s, which stands for the new file: without it the command checks the old one", usertext.Line(f.Check), shell.Placeholder)
	}
	if info, err := os.Stat(f.Path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", f.Path)
	}
	if info, err := os.Stat(filepath.Dir(f.Path)); err != nil || !info.IsDir() {
		return fmt.Errorf("the directory %s does not exist: create it first", filepath.Dir(f.Path))
	}
	return nil
}

// checkError is the failure of the check for one text.
type checkError struct {
	text []byte
	err  error
}

func (e checkError) Error() string {
	return "the check failed, and the file stays as it was: " + e.err.Error()
}

// replace makes text the content of the file, unless it is already, or the check fails.
func (f File) replace(ctx context.Context, text []byte) (changed bool, err error) {
	if f.holds(text) {
		return false, nil
	}
	candidate, err := durable.Create(f.Path)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
		return false, fmt.Errorf("%w: its directory must be writable; in a container, mount the directory instead of the file", err)
	}
	if err != nil {
		return false, err
	}
	_, err = candidate.Write(text)
	if err == nil {
		err = f.giveAccess(candidate)
	}
	if err == nil && f.Mode != 0 {
		err = candidate.Chmod(f.Mode)
	}
	if err == nil {
		err = candidate.Finish()
	}
	if err == nil && f.Check != "" {
		if failed := runCommand(ctx, shell.WithPath(f.Check, candidate.Name())); failed != nil {
			// The candidate is removed, and its lines are those of the new file.
			shown := strings.ReplaceAll(failed.Error(), candidate.Name(), f.Path)
			err = checkError{text, errors.New(shown)}
		}
	}
	marked := f.mustRun()
	if err == nil {
		err = f.markRun()
	}
	if err != nil {
		return false, errors.Join(err, candidate.Discard())
	}
	if err = candidate.Commit(); errors.Is(err, durable.ErrMountPoint) {
		if err = f.overwrite(text); err != nil {
			err = fmt.Errorf("write into the mounted file: %w", err)
		}
	}
	if err != nil && !marked && !f.holds(text) { // the service has nothing new to read
		err = errors.Join(err, f.hasRun())
	}
	return err == nil, err
}

// giveAccess sets the owner, mode and ACL of the candidate, as far as the file needs them.
func (f File) giveAccess(candidate *durable.File) error {
	err := candidate.SetAccess(newFileMode, f.owner())
	switch {
	case err != nil && isMountPoint(f.Path): // the candidate is only for the check
		return candidate.SetAccess(newFileMode, durable.Owner{UID: os.Geteuid(), GID: -1})
	case errors.Is(err, fs.ErrPermission) && f.keepGroup: // only root can keep a group of others
		return candidate.SetAccess(newFileMode, f.Owner)
	}
	return err
}

// overwrite writes into a file that cannot be replaced. This is not atomic.
func (f File) overwrite(text []byte) (err error) {
	file, err := os.OpenFile(f.Path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	old, err := file.Stat()
	if err != nil {
		return err
	}
	if owner := f.owner(); owner != durable.KeepOwner && owner != durable.OwnerOf(old) {
		err = file.Chown(owner.UID, owner.GID)
	}
	if err == nil && f.Mode != 0 && f.Mode != old.Mode().Perm() {
		err = file.Chmod(f.Mode)
	}
	if err != nil {
		return err
	}
	// The file grows first, so that a full disk leaves the old content.
	shared := min(old.Size(), int64(len(text)))
	if _, err := file.WriteAt(text[shared:], shared); err != nil {
		return errors.Join(err, file.Truncate(old.Size()))
	}
	if _, err := file.WriteAt(text[:shared], 0); err != nil {
		return err
	}
	return errors.Join(file.Truncate(int64(len(text))), file.Sync())
}

// owner returns the user and group that the file must have.
func (f File) owner() durable.Owner {
	owner := f.Owner
	if old, err := os.Stat(f.Path); err == nil && f.keepGroup {
		owner.GID = durable.OwnerOf(old).GID
	}
	return owner
}

// holds reports whether the file has this content, and the owner and mode of its
// settings.
func (f File) holds(text []byte) bool {
	old, err := usertext.ReadFileUpTo(f.Path, int64(len(text)))
	if err != nil || !bytes.Equal(old, text) {
		return false
	}
	info, err := os.Stat(f.Path)
	return err == nil && (f.Mode == 0 || info.Mode().Perm() == f.Mode) && (f.Owner == durable.KeepOwner || durable.OwnerOf(info) == f.owner())
}

// The mark is an empty file beside the file. It says that the command must still run, also
// after a crash or with the next --once.

func (f File) mark() string {
	return filepath.Join(filepath.Dir(f.Path), "."+filepath.Base(f.Path)+".run")
}

func (f File) markRun() error {
	if f.Run == "" {
		return nil
	}
	return durable.WriteFile(f.mark(), nil)
}

func (f File) mustRun() bool {
	if f.Run == "" {
		return false
	}
	_, err := os.Lstat(f.mark())
	return err == nil
}

func (f File) hasRun() error { return durable.Remove(f.mark()) }

// commandTimeout is longer than systemd waits for most services to reload.
const commandTimeout = 2 * time.Minute

// runCommand does not stop the command when ctx is done: half a reload could leave a service
// without any configuration.
func runCommand(ctx context.Context, command string) error {
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), commandTimeout, fmt.Errorf("it was stopped after %v", commandTimeout))
	defer cancel()
	return shell.Run(ctx, command)
}
