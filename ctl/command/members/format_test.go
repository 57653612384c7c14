// SPDX-License-Identifier: Apache-2.0

package members

import (
	"flag"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// upgrading returns the format of a cluster in which some members have an older version.
func upgrading(older ...uint64) *admin.DataFormat {
	f := &admin.DataFormat{Current: 8, Next: 9}
	for _, id := range older {
		f.OlderMembers = append(f.OlderMembers, &admin.OlderMember{Id: id, Name: "old"})
	}
	return f
}

func TestStatus_ShowsTheDataFormat(t *testing.T) {
	for want, f := range map[string]*admin.DataFormat{
		"data format   9\n": {Current: 9},
		"data format   8; upgrading or removing old (3) raises it to 9, which rules out a downgrade\n": upgrading(3),
		"removing all of old (2), old (3) raises":                                                      upgrading(2, 3),
		"data format   8, about to rise to 9":                                                          upgrading(),
	} {
		s := threeMembers()
		s.DataFormat = f
		if _, stdout, _ := ctltest.Run(t, "status", "--socket", (&ctltest.Admin{Reports: s}).Open(t)); !strings.Contains(stdout, want) {
			t.Errorf("no %q in\n%s", want, stdout)
		}
	}
}

func TestStatus_SaysThatAuthenticationIsOff(t *testing.T) {
	for _, unrestricted := range []bool{false, true} {
		s := threeMembers()
		s.Members[2].Status.UnrestrictedNetwork = unrestricted
		_, stdout, _ := ctltest.Run(t, "status", "--socket", (&ctltest.Admin{Reports: s}).Open(t))
		if strings.Contains(stdout, "cleatctl access apply") != unrestricted || !strings.Contains(stdout, "No problems found.") {
			t.Errorf("unrestricted: %v\n%s", unrestricted, stdout)
		}
	}
}

func TestRemoval_WarnsOfTheLastOlderMember(t *testing.T) {
	for name, tc := range map[string]struct {
		status *admin.StatusResponse
		warns  bool
	}{
		"the last one": {&admin.StatusResponse{DataFormat: upgrading(1)}, true},
		"one of two":   {&admin.StatusResponse{DataFormat: upgrading(1, 2)}, false},
		"a newer one":  {&admin.StatusResponse{DataFormat: upgrading(2)}, false},
		"no format":    {&admin.StatusResponse{}, false},
	} {
		for _, line := range []string{"member remove 1", "member leave"} {
			c := &fakeCluster{leader: 1, reports: tc.status}
			code, _, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket", c.open(t))...)
			if code != cmdline.ExitOK || c.asked != uint64(1) || strings.Contains(stderr, "rules out a downgrade") != tc.warns {
				t.Errorf("%s, %s: exit code %d, %q", name, line, code, stderr)
			}
		}
	}
}

func TestRecovery_WarnsOnANewerMember(t *testing.T) {
	for f, warns := range map[*admin.DataFormat]bool{upgrading(2, 3): true, upgrading(1): false, {Current: 9}: false, nil: false} {
		var stderr strings.Builder
		c := cli.NewContext(&cli.App{ErrWriter: &stderr}, new(flag.FlagSet), nil)
		warnIfRecoveryRaisesFormat(c, &admin.StatusResponse{MemberId: 1, DataFormat: f})
		if strings.Contains(stderr.String(), "rules out a downgrade") != warns {
			t.Errorf("%v: %q", f, &stderr)
		}
	}
}
