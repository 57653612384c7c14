// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"fmt"
	"strings"
	"syscall"

	bbolterrors "go.etcd.io/bbolt/errors"
)

// Package raft exports and documents these.
var (
	ErrWrongMember = errors.New("raft: wrong member")
	ErrCorrupt     = errors.New("raft: corrupt directory")
	ErrDiverged    = errors.New("raft: this member has diverged from the cluster")
	ErrFormat      = errors.New("raft: unknown format")
	ErrRecovering  = errors.New("raft: unfinished recovery")
)

// corruption is an error that counts as ErrCorrupt and keeps its own text.
type corruption struct{ error }

func (d corruption) Unwrap() error { return d.error }

func (corruption) Is(target error) bool { return target == ErrCorrupt }

// newerFormat is an error that counts as ErrFormat and keeps its own text.
type newerFormat struct{ error }

func (newerFormat) Is(target error) bool { return target == ErrFormat }

// FormatError returns the ErrFormat for what has a format above the newest that
// this version reads.
func FormatError(what string, format, newest byte) error {
	return newerFormat{fmt.Errorf("%s has format %d, this version reads %d", what, format, newest)}
}

// AsCorrupt marks an error of opening the directory as ErrCorrupt, unless the
// disk, another process, a wrong member or a newer version caused it.
func AsCorrupt(err error) error {
	err = restoreErrno(err)
	var errno syscall.Errno
	disk := errors.As(err, &errno) && errno != syscall.ENOENT
	switch {
	case err == nil, disk,
		errors.Is(err, bbolterrors.ErrTimeout), errors.Is(err, ErrWrongMember), errors.Is(err, ErrFormat):
		return err
	case errors.Is(err, bbolterrors.ErrVersionMismatch):
		return newerFormat{err}
	}
	return corruption{err}
}

// restoreErrno wraps the error of a system call again if only its text is left, as when
// bbolt cannot grow a file.
func restoreErrno(err error) error {
	if err == nil || errors.As(err, new(syscall.Errno)) {
		return err
	}
	for errno := range syscall.Errno(256) { // all that Linux has
		if before, found := strings.CutSuffix(err.Error(), ": "+errno.Error()); found {
			return fmt.Errorf("%s: %w", before, errno)
		}
	}
	return err
}
