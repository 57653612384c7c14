// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/raft"
)

func TestSurvey_CountsOnlyMembersThatShowTheirHealth(t *testing.T) {
	olderVersion := status.Error(codes.Unimplemented, "unknown service")
	trusting := survey{pass: 1, trustsOlderVersions: true}
	for name, c := range map[string]struct {
		survey  survey
		health  Health
		err     error
		healthy bool
	}{
		"it has verified its files":       {survey: trusting, healthy: true},
		"it is corrupt":                   {survey: trusting, health: Health{Corrupt: true}},
		"it is unreachable":               {survey: survey{trustsOlderVersions: true}, err: raft.ErrUnreachable},
		"its pass is not finished":        {survey: trusting, err: context.DeadlineExceeded},
		"an older version is trusted":     {survey: trusting, err: olderVersion, healthy: true},
		"an older version is not trusted": {survey: survey{pass: 1}, err: olderVersion},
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
