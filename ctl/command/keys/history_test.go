// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeHistory is a member with some changes.
type fakeHistory struct {
	admin.UnimplementedHistoryServer
	changes []*admin.Change
	asked   *admin.ChangesRequest
	located *admin.LocateResponse
}

func (f *fakeHistory) Locate(context.Context, *admin.LocateRequest) (*admin.LocateResponse, error) {
	return f.located, nil
}

func (f *fakeHistory) Changes(r *admin.ChangesRequest, out grpc.ServerStreamingServer[admin.ChangesResponse]) error {
	f.asked = r
	for i, c := range f.changes {
		response := &admin.ChangesResponse{Changes: []*admin.Change{c, c}}
		if i == 0 {
			response.Oldest, response.Newest = &admin.Moment{Revision: 5}, &admin.Moment{Revision: 9}
		}
		if err := out.Send(response); err != nil {
			return err
		}
	}
	return nil
}

func (f *fakeHistory) serve(t *testing.T) string {
	o := new(ctltest.Admin)
	return ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) { admin.RegisterHistoryServer(r, f) })
}

// Keys and users may have any characters, and each change is one line.
func TestHistory_PrintsALinePerChange(t *testing.T) {
	at := time.Date(2026, 5, 1, 8, 0, 0, 0, time.UTC)
	f := &fakeHistory{changes: []*admin.Change{
		{Key: []byte("a\nb"), At: &admin.Moment{Revision: 9, Time: timestamppb.New(at)}, Deleted: true, Expired: true},
		{Key: []byte("c"), At: &admin.Moment{Revision: 7}, User: "a b", Size: 2, Value: []byte("x\x1b")},
		{Key: []byte("d"), At: &admin.Moment{Revision: 6}, User: "app", Issuer: "A\nCA", Deleted: true},
	}}
	socket := f.serve(t)
	gone := fmt.Sprintf("9        %s -            expire        -  \"a\\nb\"\n", at.Local().Format(time.DateTime))
	kept := `7        -                   "a b"        put           2  c = "x\x1b"` + "\n"
	issued := `6        -                   app          delete        -  d  issuer="A\nCA"` + "\n"
	code, stdout, stderr := ctltest.Run(t, "history", "--values", "a", "z", "--socket", socket)
	if want := gone + gone + kept + kept + issued + issued; code != cmdline.ExitOK || stdout != want || stderr != "cleatctl: the history begins at revision 5\n" {
		t.Errorf("exit code %d, got\n%s%s\nwant\n%s", code, stdout, stderr, want)
	}
	if string(f.asked.Key) != "a" || string(f.asked.RangeEnd) != "z" || !f.asked.Values {
		t.Errorf("asked for %v", f.asked)
	}
	_, stdout, _ = ctltest.Run(t, "history", "a", "--json", "--socket", socket)
	want := `{"revision":9,"time":"2026-05-01T08:00:00Z","change":"expire","key":"YQpi","size":0}` + "\n"
	if !strings.HasPrefix(stdout, want+want) || strings.Count(stdout, "\n") != 6 || !strings.Contains(stdout, `"user":"app","issuer":"A\nCA"`) {
		t.Errorf("got\n%s\nwant\n%s", stdout, want)
	}
}

func TestHistory_SinceMayPrecedeAHistoryThatIsComplete(t *testing.T) {
	timed := &admin.Moment{Revision: 2, Time: timestamppb.Now()}
	for name, c := range map[string]struct {
		oldest int64
		timed  *admin.Moment
		code   int
	}{
		"a young cluster":     {1, timed, cmdline.ExitOK},
		"no time is recorded": {1, nil, cmdline.ExitOK},
		"changes are missing": {2, timed, cmdline.ExitFailed},
	} {
		f := &fakeHistory{
			changes: []*admin.Change{{Key: []byte("a"), At: timed}},
			located: &admin.LocateResponse{Oldest: &admin.Moment{Revision: c.oldest}, Newest: timed, Timed: c.timed},
		}
		code, stdout, stderr := ctltest.Run(t, "history", "a", "--since", "2 hours ago", "--socket", f.serve(t))
		if code != c.code || (stdout != "") != (c.code == cmdline.ExitOK) || f.asked.GetSince() != 0 {
			t.Errorf("%s: exit code %d, %s%s", name, code, stdout, stderr)
		}
	}
}

// A cluster that was restored from a snapshot of etcd has old changes without times.
func TestHistory_SinceSaysThatUntimedChangesMayBeOlder(t *testing.T) {
	for name, c := range map[string]struct {
		timed *admin.Moment
		want  string
	}{
		"times began later":   {&admin.Moment{Revision: 500}, "the changes up to revision 500 have no time"},
		"no time is recorded": {nil, "the changes up to revision 600 have no time"},
		"all have a time":     {&admin.Moment{Revision: 1}, ""},
	} {
		f := &fakeHistory{
			changes: []*admin.Change{{Key: []byte("a"), At: &admin.Moment{Revision: 7}}},
			located: &admin.LocateResponse{
				Oldest: &admin.Moment{Revision: 1}, Newest: &admin.Moment{Revision: 600}, Timed: c.timed,
			},
		}
		_, _, stderr := ctltest.Run(t, "history", "a", "--since", "2 hours ago", "--socket", f.serve(t))
		if !strings.Contains(stderr, c.want) || strings.Contains(stderr, "no time") != (c.want != "") {
			t.Errorf("%s: %s", name, stderr)
		}
	}
}

func TestHistoryAndUndo_RejectInvalidArguments(t *testing.T) {
	for line, want := range map[string]string{
		"history":                           "needs KEY",
		"history a --limit=-1":              "invalid --limit",
		"history a --since=soon":            "invalid --since",
		"history a --since=2999-01-01":      "is in the future",
		"history a -w table":                "does not support -w",
		"undo a":                            "needs --to",
		"undo --to=5":                       "needs KEY",
		"undo a --to=":                      "--to is empty",
		"undo a --to=0":                     "not a revision",
		"undo a --to=5 --max-txn-ops=0":     "invalid --max-txn-ops",
		"undo a --from=":                    "--from is empty",
		"undo a --from=b --to=0":            "not a revision",
		"undo a --to=5 --identity=k":        "add --from",
		"undo a --to=5 --match=(":           "invalid --match",
		"get a --at=1h --rev=5":             "cannot be combined",
		"get a --at=nonsense":               "or a revision",
		"get a --at=1h --count-only":        "--count-only needs",
		"undo a b --prefix --to=2026-05-01": "take KEY without RANGE_END",
	} {
		code, stdout, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket=/nonexistent")...)
		if code != cmdline.ExitUsage || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}
