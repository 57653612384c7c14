// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	hraft "github.com/hashicorp/raft"
)

// A wrong translation would apply a command twice, or lose it.
func TestProposalError_TranslatesHraftsErrors(t *testing.T) {
	for _, c := range []struct{ says, means error }{
		{hraft.ErrNotLeader, ErrNoLeader},
		{hraft.ErrEnqueueTimeout, ErrNoLeader},
		{hraft.ErrLeadershipTransferInProgress, ErrNoLeader},
		{hraft.ErrLeadershipLost, ErrUnknown},
		{hraft.ErrRaftShutdown, ErrUnknown},
		{hraft.ErrAbortedByRestore, ErrUnknown},
		{errors.New("input/output error"), ErrUnknown},
	} {
		got := proposalError(fmt.Errorf("wrapped: %w", c.says))
		for _, other := range []error{ErrNoLeader, ErrUnknown} {
			if errors.Is(got, other) != (other == c.means) {
				t.Errorf("%v became %v, want %v", c.says, got, c.means)
			}
		}
		if !errors.Is(got, c.says) {
			t.Errorf("%v lost its cause %v", got, c.says)
		}
	}
}

func TestDamaged_IsNoDiskErrorThatBoltHasFormatted(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC} {
		cause := fmt.Errorf("file sync error: sync stable.db.tmp: %s", errno)
		if err := damaged(cause); errors.Is(err, ErrDamaged) || !errors.Is(err, errno) || err.Error() != cause.Error() {
			t.Errorf("%v: damage: %t, has the errno: %t", err, errors.Is(err, ErrDamaged), errors.Is(err, errno))
		}
	}
}
