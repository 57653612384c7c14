// SPDX-License-Identifier: Apache-2.0

package health

import (
	"maps"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

func TestCount_HasTheFindingsOfThisMemberAndItsCluster(t *testing.T) {
	s := healthyCluster(time.Now())
	s.Member(1).Status.Space.Stalled = true
	s.Member(2).Status.Space.Free = 1.5e9
	s.Database.FencedBy = 7
	s.Notices = []*admin.Notice{
		FileNotLoaded.Finding("cert-file", "a", "b"),
		FileNotLoaded.Finding("cert-file", "c", "d"),
		FollowLoads.Finding(),
	}
	s.Time = timestamppb.Now()
	want := map[*Problem]int{diskStalled: 1, fenced: 1, FileNotLoaded: 2, FollowLoads: 1}
	got := Count(s)
	for _, p := range table {
		if count, present := got[p]; present != (len(p.Alerts) > 0) || present && count != want[p] {
			t.Errorf("%s is counted %d times, want %d", p.Code, count, want[p])
		}
	}
	if got, want := CountMemberFaults(s), map[string]int{"disk": 1, "lag": 0, "cert-file": 2}; !maps.Equal(got, want) {
		t.Errorf("the faults are %v, want %v", got, want)
	}
}

func TestCount_HasTheDiskOfAJoinerThatKnowsNoMembers(t *testing.T) {
	s := healthyCluster(time.Now()).Member(1).Status
	s.Time, s.Space.Stalled = timestamppb.Now(), true
	if got := Count(s)[diskStalled]; got != 1 {
		t.Errorf("the stalled disk is counted %d times", got)
	}
}
