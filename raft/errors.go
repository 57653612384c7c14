// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/internal/transport"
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
	ErrWrongMember = storage.ErrWrongMember
	// ErrNotMember comes with ErrWrongMember if another member has refused a request
	// because its configuration lacks this one. The request was not carried out.
	ErrNotMember = errors.New("not a member of this cluster")
	// ErrDamaged: a file of the directory is missing or corrupt. Opening it
	// again gives the same error.
	ErrDamaged = storage.ErrCorrupt
	// ErrDiverged: this member has applied entries that the other members have
	// not. It must be replaced.
	ErrDiverged = storage.ErrDiverged
	// ErrFormat: a newer version has written the directory. Nothing is corrupt.
	ErrFormat = storage.ErrFormat
	// ErrLearnerNotReady: the learner lacks too much of the log to become a
	// voter.
	ErrLearnerNotReady = errors.New("raft: learner not ready")
	// ErrQuorumLoss: too few of the remaining voters respond to form a quorum.
	ErrQuorumLoss = errors.New("raft: quorum would be lost")
	// ErrUnreachable is the error of a Network whose request certainly did not
	// arrive.
	ErrUnreachable = transport.ErrUnreachable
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
