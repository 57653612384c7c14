// SPDX-License-Identifier: Apache-2.0

package health

import (
	"regexp"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

// wantFinding fails unless there is exactly one finding and it matches, or none for "".
func wantFinding(t *testing.T, name string, got []string, pattern string) {
	t.Helper()
	if pattern == "" && len(got) == 0 {
		return
	}
	if pattern == "" || len(got) != 1 || !regexp.MustCompile(pattern).MatchString(got[0]) {
		t.Errorf("%s: got %v, want %q", name, got, pattern)
	}
}

func TestJudge_WarnsInTimeOfTheCAsExpiry(t *testing.T) {
	now := time.Now()
	own := func(kind string, days, left int) *admin.Certificate {
		end := now.AddDate(0, 0, left)
		return &admin.Certificate{Kind: kind, NotBefore: timestamppb.New(end.AddDate(0, 0, -days)), NotAfter: timestamppb.New(end)}
	}
	imported := func(kind string, days, left int) *admin.Certificate {
		c := own(kind, days, left)
		c.Imported = true
		return c
	}
	type all = []*admin.Certificate
	root := imported("root", 7300, 5000)
	for name, c := range map[string]struct {
		certificates all
		want         string
	}{
		"ten years, with three left":   {all{own("root", 3650, 1095), own("intermediate", 3650, 1095)}, ""},
		"ten years, with 700 days":     {all{own("root", 3650, 700), own("intermediate", 3650, 700)}, "^warning the CA's root .*ca rotate --root$"},
		"one year, with 130 days left": {all{root, imported("intermediate", 365, 130)}, ""},
		"one year, with 110 days left": {all{root, imported("intermediate", 365, 110)}, "^warning the CA's intermediate .*import --csr, have your CA"},
		"90 days, and new":             {all{root, imported("intermediate", 90, 89)}, ""},
		"90 days, with 59 left":        {all{root, imported("intermediate", 90, 59)}, "^warning the CA's intermediate"},
		"a parent expires first": {all{root, imported("intermediate", 365, 100), imported("chain", 3650, 3000), imported("chain", 3650, 50)},
			"^warning the CA's chain .*whole chain is valid for longer"},
		"an expired import": {all{root, imported("intermediate", 365, -1)}, "^fault the CA's intermediate certificate expired .*import --csr"},
		"the successor does not issue yet": {all{root, imported("intermediate", 365, 20), imported("intermediate", 365, 365)},
			"^warning the CA's intermediate .*complete the CA rotation"},
		"the successor issues": {all{root, imported("intermediate", 365, 365), imported("intermediate", 365, 20)},
			"^warning the intermediate certificate of the rotation's other CA .*give new certificates"},
	} {
		s := healthyCluster(now)
		s.Certificates = c.certificates
		wantFinding(t, name, judged(s, now), c.want)
	}

	s := healthyCluster(now)
	s.Certificates = all{root, imported("intermediate", 365, 1), own("member", 30, 1)}
	s.Members[0].Status.Certificates = s.Certificates
	wantFinding(t, "a member expires with the CA", judged(s, now), "^warning the CA's intermediate")

	s = healthyCluster(now)
	s.Rotation = "issuing"
	s.Certificates = all{root, imported("intermediate", 365, 80), imported("intermediate", 3650, 3000)}
	found := judged(s, now)[:1] // the second is the rotation
	wantFinding(t, "the successor expires soon", found, "complete the CA rotation, then run cleatctl ca import --csr")
}
