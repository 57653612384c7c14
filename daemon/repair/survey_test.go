// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/raft"
)

func TestSurvey_CountsOnlyMembersThatShowTheirHealth(t *testing.T) {
	unimplemented := status.Error(codes.Unimplemented, "unknown service")
	verifying := survey{pass: 1}
	for name, c := range map[string]struct {
		survey  survey
		health  Health
		err     error
		healthy bool
	}{
		"it has verified its files":   {survey: verifying, healthy: true},
		"it is corrupt":               {survey: verifying, health: Health{Corrupt: true}},
		"it is unreachable":           {err: raft.ErrUnreachable},
		"its pass is not finished":    {survey: verifying, err: context.DeadlineExceeded},
		"it cannot report its health": {err: unimplemented},
		"it cannot verify its files":  {survey: verifying, err: unimplemented},
	} {
		objection := c.survey.objection(c.health, c.err)
		if healthy := objection == ""; healthy != c.healthy {
			t.Errorf("%s: the objection is %q, want healthy %t", name, objection, c.healthy)
		}
	}
}

func TestSurvey_HasAnotherPassForTheRelease(t *testing.T) {
	for _, member := range []uint64{1, 1 << 63, cluster.NewID()} {
		removal := passBeforeRemoval(member)
		release := passBeforeRelease(member)
		if removal == 0 || release == 0 || removal == release {
			t.Errorf("member %x has the passes %x and %x", member, removal, release)
		}
	}
}
