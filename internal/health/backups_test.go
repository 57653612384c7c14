// SPDX-License-Identifier: Apache-2.0

package health

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

func TestJudge_ReportsEachForeignWriterOnce(t *testing.T) {
	for want, id := range map[string]uint64{"another cluster, d1, has written to /c": 0xd1, "copies of this one's disks has written to /c": 0xc1} {
		s := healthyCluster(time.Now())
		s.Members[0].Status.Backups = &admin.BackupSchedule{ForeignWriters: []*admin.OtherHistory{
			{To: "/s", ClusterId: id, LastTime: &timestamppb.Timestamp{Seconds: 1}},
			{To: "/c", ClusterId: id, LastTime: &timestamppb.Timestamp{Seconds: 2}},
		}}
		got := judged(s, time.Now())
		if len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
