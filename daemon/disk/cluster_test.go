// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"reflect"
	"slices"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
)

func TestClusterDisks_Judge(t *testing.T) {
	roomy, down := diskReport{status: new(admin.StatusResponse), free: 1}, diskReport{}
	short, exhausted := diskReport{status: new(admin.StatusResponse), short: true}, diskReport{status: new(admin.StatusResponse), short: true, exhausted: true}
	stalled := newDiskReport(&admin.StatusResponse{Space: &admin.Space{Ok: true, Stalled: true, Free: 9, Reserve: 5}})
	for name, c := range map[string]struct {
		reports []diskReport // of the members 1, which judges, to 3, and of a learner
		want    diskVerdict
	}{
		"all have space":                {[]diskReport{roomy, roomy, roomy, roomy}, diskVerdict{}},
		"a minority is short":           {[]diskReport{roomy, roomy, short, short}, diskVerdict{}},
		"a majority is short":           {[]diskReport{roomy, short, short, roomy}, diskVerdict{blocking: []uint64{2, 3}}},
		"one is short, another down":    {[]diskReport{roomy, short, down, roomy}, diskVerdict{blocking: []uint64{2}}},
		"a majority is down":            {[]diskReport{roomy, down, down, short}, diskVerdict{}},
		"only this member is short":     {[]diskReport{short, roomy, {status: new(admin.StatusResponse), free: 2}, roomy}, diskVerdict{successor: 3}},
		"only this member is exhausted": {[]diskReport{exhausted, roomy, roomy, roomy}, diskVerdict{dispensable: true, successor: 2}},
		"the others can commit deletes": {[]diskReport{exhausted, roomy, short, roomy}, diskVerdict{dispensable: true, blocking: []uint64{1, 3}}},
		"two are exhausted":             {[]diskReport{exhausted, exhausted, roomy, roomy}, diskVerdict{blocking: []uint64{1, 2}}},
		"another is stalled":            {[]diskReport{exhausted, roomy, stalled, roomy}, diskVerdict{blocking: []uint64{1, 3}}},
		"the quorum needs this member":  {[]diskReport{exhausted, roomy, down, roomy}, diskVerdict{blocking: []uint64{1}}},
	} {
		disks := newClusterDisks()
		for i, r := range c.reports {
			disks.record(uint64(i+1), roomy)
			disks.record(uint64(i+1), r)
		}
		got := disks.judge(1, []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}, {ID: 4, Learner: true}})
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// Member 3 has the most space, because it lacks data.
func TestClusterDisks_CountsALaggingVoterAsDown(t *testing.T) {
	members := []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}}
	for _, leader := range []uint64{1, 2} {
		disks := newClusterDisks()
		for id, free := range map[uint64]uint64{1: 10, 2: 1000, 3: 2000} {
			s := &admin.StatusResponse{MemberId: id, Space: &admin.Space{Ok: free > 100, Free: free, Reserve: 100}}
			if id == leader {
				s.Raft = &admin.Raft{LagReport: &admin.LagReport{Members: []*admin.Lag{{Member: 3}}}}
			}
			disks.record(id, newDiskReport(s))
		}
		disks.record(2, newDiskReport(&admin.StatusResponse{MemberId: 2, Space: &admin.Space{Ok: true, Free: 1000}})) // as in an election
		if got, want := disks.judge(1, members), (diskVerdict{blocking: []uint64{1}}); !reflect.DeepEqual(got, want) {
			t.Errorf("leader %d: %+v, want %+v", leader, got, want)
		}
		if room, _ := disks.quorumRoom(1, diskUsage{free: 10}, members); room != 10 {
			t.Errorf("leader %d: room for deletes of %d bytes, want that of member 1", leader, room)
		}
	}
}

func TestClusterDisks_SilentMemberStaysShort(t *testing.T) {
	disks := newClusterDisks()
	disks.record(1, diskReport{status: new(admin.StatusResponse)})
	disks.record(2, diskReport{status: new(admin.StatusResponse), short: true})
	disks.record(2, diskReport{})
	if got := disks.judge(1, []raft.Member{{ID: 1}, {ID: 2}}).blocking; !slices.Equal(got, []uint64{2}) {
		t.Errorf("blocking: %v, want member 2", got)
	}
}

func TestCheckpointHelps_AMemberWhoseBacklogDoesNotFit(t *testing.T) {
	for name, c := range map[string]struct {
		space      *admin.Space
		data, size int64 // of the member's store, and of the checkpoint
		want       bool
	}{
		"it frees a full disk":           {&admin.Space{Free: 20, Reserve: 100}, 500, 10, true},
		"it frees nothing":               {&admin.Space{Stalled: true, Free: 80, Reserve: 100}, 10, 10, false},
		"only the backlog does not fit":  {&admin.Space{Ok: true, Stalled: true, Free: 120, Reserve: 100}, 10, 10, true},
		"the checkpoint may not fit":     {&admin.Space{Ok: true, Stalled: true, Free: 120, Reserve: 100}, 10, 40, false},
		"the member accepts its entries": {&admin.Space{Ok: true, Free: 120, Reserve: 100}, 10, 10, false},
	} {
		disks, report := newClusterDisks(), newDiskReport(&admin.StatusResponse{Space: c.space})
		report.data = c.data
		disks.record(2, report)
		if got := disks.checkpointHelps([]raft.Member{{ID: 2}}, c.size, 1); got != c.want {
			t.Errorf("%s: %t, want %t", name, got, c.want)
		}
	}
}
