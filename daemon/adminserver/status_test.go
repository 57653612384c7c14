// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
)

func TestStatus_HasTheLeastExposureOfARestorableBackup(t *testing.T) {
	member := func(revision int64, exposure time.Duration) *admin.MemberStatus {
		c := &admin.ContinuousBackup{Revision: revision, Exposure: durationpb.New(exposure)}
		applied := &admin.Database{Revision: revision + int64(exposure.Seconds())}
		return &admin.MemberStatus{Status: &admin.StatusResponse{Database: applied, Backups: &admin.BackupSchedule{Continuous: c}}}
	}
	stalled := member(6, 0)
	members := []*admin.MemberStatus{{Unreached: "refused"}, member(0, 0), stalled, member(5, time.Minute), member(7, time.Second), {Status: new(admin.StatusResponse)}}
	for range 2 {
		if got := leastExposed(members); got.GetRevision() != 7 {
			t.Errorf("got %v", got)
		}
		slices.Reverse(members)
	}
}
