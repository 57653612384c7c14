// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

func TestPartialStatus_HidesTheMachines(t *testing.T) {
	member := func() *admin.StatusResponse {
		return &admin.StatusResponse{
			Name: "one", Raft: &admin.Raft{Leader: 7},
			Doors: &admin.Doors{Socket: "secret"}, Process: &admin.Process{DataDir: "secret"}, ClusterKey: &admin.ClusterKey{Id: "secret"},
			Kept: []*admin.KeptData{{Path: "secret"}}, Refused: []*admin.RefusedIncarnation{{Address: "secret"}},
			Backups: &admin.BackupSchedule{To: "secret", Continuous: &admin.ContinuousBackup{To: "secret", Failure: "secret", Gap: "secret"},
				ForeignWriters: []*admin.OtherHistory{{To: "secret", Failure: "secret"}}},
			BackupFailure: "secret", ReloadFailure: "secret", Superseded: "secret", Rotation: "secret",
		}
	}
	full := member()
	full.Members = []*admin.MemberStatus{{Id: 1, Status: member()}, {Id: 2, Unreached: "refused"}}
	p := partial(full)
	if strings.Contains(p.String(), "secret") {
		t.Errorf("it discloses too much: %v", p)
	}
	if first := p.Members[0].Status; !p.Partial || p.Superseded == "" || first.BackupFailure == "" || first.Backups.Continuous.Failure == "" || first.ReloadFailure == "" || first.Raft.Leader != 7 ||
		!strings.Contains(first.Backups.Continuous.Gap, "gap") || len(first.Backups.ForeignWriters) != 1 || p.Members[1].Status != nil {
		t.Errorf("it lacks the state of the cluster: %v", p)
	}
}
