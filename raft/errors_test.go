// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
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
