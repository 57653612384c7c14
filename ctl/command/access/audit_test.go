// SPDX-License-Identifier: Apache-2.0

package access

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestAudit_PrintsALinePerEvent(t *testing.T) {
	at := timestamppb.New(time.Date(2100, 1, 2, 3, 4, 5, 6e6, time.UTC))
	r := &fakeCertAdmin{events: []*admin.AuditEvent{
		{Time: at, Member: 0xa2, Act: "issue", What: "certificate issued", Name: "alice", Profile: "client", Serial: "12", NotAfter: at},
		{Time: at, Member: 0xa3, Act: "refuse", What: "connection refused", Door: "client", Remote: "10.0.0.9:1", Detail: "of \"x\x1b[2J\ny\""},
		{Time: at, Member: 0xa3, Act: "refuse", What: "further refusals", Reason: "expired", Count: 999},
	}}
	socket := ctltest.Serve(t, r)
	want := `2100-01-02T03:04:05.006Z a2 issue: certificate issued name=alice profile=client serial=12 not_after=2100-01-02T03:04:05Z
2100-01-02T03:04:05.006Z a3 refuse: connection refused door=client remote=10.0.0.9:1 detail="of \"x\x1b[2J\ny\""
2100-01-02T03:04:05.006Z a3 refuse: further refusals reason=expired count=999
`
	if code, stdout, stderr := ctltest.Run(t, "audit", "--socket", socket); code != cmdline.ExitOK || stdout != want {
		t.Errorf("exit code %d, got\n%s%s\nwant\n%s", code, stdout, stderr, want)
	}
	if _, stdout, _ := ctltest.Run(t, "audit", "--act=issue", "--since", "2100-01-02T03:04:05.006Z", "--json", "--socket", socket); strings.Count(stdout, "\n") != 1 ||
		!strings.Contains(stdout, `"member":"a2","act":"issue","what":"certificate issued"`) || !proto.Equal(r.audited.Since, at) {
		t.Errorf("asked since %v, got %s", r.audited.Since, stdout)
	}
	r.fault = status.Error(codes.Unavailable, "no leader")
	if code, _, stderr := ctltest.Run(t, "audit", "--since=1h", "--follow", "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "no leader") || !r.audited.Follow {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

func TestAudit_SinceTakesTimesAsPeopleWriteThem(t *testing.T) {
	now := time.Date(2026, 5, 2, 9, 0, 0, 0, time.FixedZone("CEST", 2*60*60))
	for text, want := range map[string]string{
		"2026-05-01": "2026-04-30T22:00:00Z", "2026-05-01 08:00": "2026-05-01T06:00:00Z", "2026-05-01 08:00:30 ": "2026-05-01T06:00:30Z",
		"2026-05-01T08:00": "2026-05-01T06:00:00Z", "2026-05-01T08:00:00Z": "2026-05-01T08:00:00Z", "1 day": "2026-05-01T07:00:00Z",
	} {
		if got, err := parseSince(text, now); err != nil || got.AsTime().Format(time.RFC3339) != want {
			t.Errorf("%q: %v, %v, want %s", text, got.AsTime(), err, want)
		}
	}
	if _, err := parseSince("01/05/2026", now); err == nil || !strings.Contains(err.Error(), "2026-05-02") {
		t.Errorf("an ambiguous date: %v", err)
	}
}

func TestAudit_SinceTakesDaysAndWeeks(t *testing.T) {
	now := time.Date(2100, 1, 15, 0, 0, 0, 0, time.UTC)
	if got, err := parseSince("2w", now); err != nil || !got.AsTime().Equal(now.AddDate(0, 0, -14)) {
		t.Errorf("read %v, %v", got.AsTime(), err)
	}
}
