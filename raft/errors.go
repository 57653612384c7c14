// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"strings"
	"syscall"

	hraft "github.com/hashicorp/raft"
	bbolterrors "go.etcd.io/bbolt/errors"
)

var (
	// ErrNoLeader: no leader is known, and the request was not carried out.
	ErrNoLeader = errors.New("raft: no leader")
	// ErrUnknown: the command may have been carried out, or may still be. Only
	// a read tells; proposing the command again may apply it twice.
	ErrUnknown = errors.New("raft: outcome unknown")
	// ErrTooLarge: the command exceeds the size limit. It was not carried out.
	ErrTooLarge = errors.New("raft: command too large")
	// ErrStopped: the node is stopping or has failed. The request was not
	// carried out.
	ErrStopped = errors.New("raft: stopped")
	// ErrWrongMember: the directory belongs to another member, or the member
	// that a request names is not in the cluster, or is in it already.
	ErrWrongMember = errors.New("raft: wrong member")
	// ErrNotMember comes with ErrWrongMember if another member has refused a request
	// because its configuration lacks this one. The request was not carried out.
	ErrNotMember = errors.New("not a member of this cluster")
	// ErrDamaged: a file of the directory is missing or damaged. Opening it
	// again gives the same error.
	ErrDamaged = errors.New("raft: damaged directory")
	// ErrDiverged: this member has applied entries that the other members have
	// not. It must be replaced.
	ErrDiverged = errors.New("raft: this member has diverged from the cluster")
	// ErrFormat: a newer program has written the directory. Nothing is damaged.
	ErrFormat = errors.New("raft: unknown format")
	// ErrLearnerNotReady: the learner lacks too much of the log to become a
	// voter.
	ErrLearnerNotReady = errors.New("raft: learner not ready")
	// ErrQuorumLoss: too few of the remaining voters answer to form a quorum.
	ErrQuorumLoss = errors.New("raft: quorum would be lost")
	// ErrUnreachable is the error of a Network whose request certainly did not
	// arrive.
	ErrUnreachable = errors.New("raft: member not reached")
)

// proposalError translates hraft's error for a proposed entry. An entry that
// hraft refused before writing it is not carried out. The outcome of one that
// it took and lost is unknown, and so is that of a failed write, because the
// entry may be on the disk all the same.
func proposalError(err error) error {
	switch {
	case errors.Is(err, hraft.ErrNotLeader),
		errors.Is(err, hraft.ErrLeadershipTransferInProgress),
		errors.Is(err, hraft.ErrEnqueueTimeout):
		return fmt.Errorf("%w: %w", ErrNoLeader, err)
	default:
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
}

// damage is an error that counts as ErrDamaged and keeps its own text.
type damage struct{ error }

func (d damage) Unwrap() error { return d.error }

func (damage) Is(target error) bool { return target == ErrDamaged }

// newerFormat is an error that counts as ErrFormat and keeps its own text.
type newerFormat struct{ error }

func (newerFormat) Is(target error) bool { return target == ErrFormat }

// formatError returns the ErrFormat for what has a format above the newest that
// this version reads.
func formatError(what string, format, newest byte) error {
	return newerFormat{fmt.Errorf("%s has format %d, this version reads %d", what, format, newest)}
}

// damaged marks an error of opening the directory as ErrDamaged, unless the
// disk, another process, a wrong member or a newer version caused it.
func damaged(err error) error {
	err = restoreErrno(err)
	var errno syscall.Errno
	disk := errors.As(err, &errno) && errno != syscall.ENOENT
	switch {
	case err == nil, disk, errors.Is(err, bbolterrors.ErrTimeout), errors.Is(err, ErrWrongMember), errors.Is(err, ErrFormat):
		return err
	case errors.Is(err, bbolterrors.ErrVersionMismatch):
		return newerFormat{err}
	}
	return damage{err}
}

// restoreErrno wraps the error of a system call again if only its text is left, as when
// bbolt cannot grow a file.
func restoreErrno(err error) error {
	if err == nil || errors.As(err, new(syscall.Errno)) {
		return err
	}
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG, syscall.EROFS, syscall.ENOMEM} {
		if before, found := strings.CutSuffix(err.Error(), ": "+errno.Error()); found {
			return fmt.Errorf("%s: %w", before, errno)
		}
	}
	return err
}
