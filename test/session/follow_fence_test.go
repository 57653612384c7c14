// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// fenceKinds has the command that lifts each kind of fence by hand.
var fenceKinds = map[string]string{"fence": "unfence --yes", "alarm": "alarm disarm"}

// withFenceKind makes a source seem to have only that kind. It names the calls that raise and lift
// either kind, and the one that closes the source, by the actions of [admin.FenceRequest].
func withFenceKind(kind string, fault callFault) callFault {
	return func(method string, request any, call func() error) error {
		switch r := request.(type) {
		case *admin.FenceRequest:
			if kind == "alarm" {
				return status.Error(codes.Unimplemented, "unknown method")
			}
			method = r.Action.String()
		case *pb.AlarmRequest:
			method = []string{"GET", "RAISE", "LIFT"}[r.Action]
		}
		return fault(method, request, call)
	}
}

// Each case has the faults of one command, and what another one does meanwhile.
func TestFollow_KeepsTheFenceWhenTwoCommandsMeet(t *testing.T) {
	t.Parallel()
	for kind := range fenceKinds {
		t.Run(kind, func(t *testing.T) { checkKeepsTheFence(t, kind) })
	}
}

func checkKeepsTheFence(t *testing.T, kind string) {
	t.Parallel()
	errBroken := status.Error(codes.Internal, "broken")
	for name, c := range map[string]struct {
		fails         []string // the methods that fail at the second site behind the fence
		before, other string   // before this call, the other command runs this line
		atSource      bool
	}{
		"the second site does not respond": {fails: []string{"Range", "State"}, before: "Range", other: "follow --take-over --force"},
		"a take-over just before the lift": {fails: []string{"HashKV"}, before: "LIFT", other: "follow --take-over --force"},
		"a lift just before the take-over": {before: "TakeOver", other: fenceKinds[kind], atSource: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			first, second := startCleatd(t), startCleatd(t)
			from, site := first.Endpoint(), second
			if c.atSource {
				site = first
			}
			second.followOnce(t, from)
			var fenced, met atomic.Bool
			fault := func(fails []string) callFault {
				return withFenceKind(kind, func(method string, _ any, call func() error) error {
					fenced.CompareAndSwap(false, method == "RAISE")
					if fenced.Load() && method == c.before && !met.Swap(true) {
						site.ctl(t, c.other) // a failure shows below
					}
					if fenced.Load() && slices.Contains(fails, method) {
						return errBroken
					}
					return call()
				})
			}
			err := newFollower(t, faultyClient(t, fault(nil), from), faultyClient(t, fault(c.fails), second.Endpoint())).TakeOver(t.Context(), true)
			want := "fenced, because"
			if c.atSource { // a closed source begins a new history when it is opened
				want = map[string]string{"fence": "the source was changed", "alarm": "<nil>"}[kind]
			}
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("the take-over returned %v, want %q", err, want)
			}
			second.must(t, "put k v")
			if _, _, writable := first.ctl(t, "put k v"); writable {
				t.Error("both clusters accept writes")
			}
		})
	}
}
