// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/cleatd/cleat/admin"
)

func TestJudge_ReportsEachLimitOnce(t *testing.T) {
	use := func(kind admin.LimitUse_Kind, subject string, used int64, reached bool) *admin.LimitUse {
		return &admin.LimitUse{Kind: kind, Subject: []byte(subject), Used: used, Limit: 100, Reached: reached}
	}
	const quota, writes, bytes, leases = admin.LimitUse_QUOTA, admin.LimitUse_WRITE_RATE, admin.LimitUse_BYTE_RATE,
		admin.LimitUse_LEASES
	s := &admin.StatusResponse{MemberId: 1, Members: []*admin.MemberStatus{{Id: 4}}}
	for i, uses := range [][]*admin.LimitUse{
		{ // this member has applied the least, and lacks the compaction that has freed /freed/
			use(quota, "/freed/", 100, true), use(quota, "/full/", 100, true), use(quota, "/only/", 80, false),
			use(writes, "batch", 90, false), use(bytes, "batch", 79, false), use(leases, "leak", 85, false),
		},
		{use(quota, "/full/", 101, true), use(writes, "batch", 20, true), use(bytes, "batch", 80, false)},
		{
			use(quota, "/freed/", 79, false), use(writes, "batch", 99, true), use(leases, "lost", 7, true),
			use(9, "of a later version", 1, true),
		},
	} {
		id := uint64(i + 1)
		own := &admin.StatusResponse{MemberId: id, Raft: &admin.Raft{Applied: id}, Limits: uses}
		s.Members = append(s.Members, &admin.MemberStatus{Id: id, Name: "abc"[i : i+1], Status: own})
	}
	var got []string
	for _, f := range Judge(s, time.Now()) {
		if f.Check != "limit" {
			continue
		}
		got = append(got, f.What)
		if f.Fault || strings.Contains(f.Advice, "compact") {
			t.Errorf("%v is a fault, or advises a compaction", f)
		}
	}
	want := []string{
		"prefix /full/ has reached its quota of 100 B, and puts there are refused",
		"prefix /only/ uses 80 B of its 100 B quota",
		"role batch has reached its rate of 100 writes/s on b, c, and its writes are delayed or refused",
		"role batch is near its rate of 100 B/s on b",
		"user leak has 85 of the 100 leases that it may have on a",
		"user lost has 7 leases, and is refused more on c",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// Equal or invalid labels would fail the whole scrape.
func FuzzLimit_NamesAreValidAndDistinct(f *testing.F) {
	long := strings.Repeat("é", maxSubjectBytes)
	for _, pair := range [][2]string{{"\xff", "\xfe"}, {"\xff", `"\xff"`}, {"", `""`}, {long + "a", long + "b"}} {
		f.Add(pair[0], pair[1])
	}
	f.Fuzz(func(t *testing.T, a, b string) {
		name := func(subject string) string { return Limit{LimitUse: &admin.LimitUse{Subject: []byte(subject)}}.Name() }
		got := name(a)
		if got == "" || !utf8.ValidString(got) || len(got) > 5*maxSubjectBytes || a != b && got == name(b) {
			t.Errorf("%q and %q have the names %q and %q", a, b, got, name(b))
		}
	})
}
