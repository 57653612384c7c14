// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

func TestBrowse_ChangesDuringAScan(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	s.enableAuth(t)
	const keys = 200 // of 10 kB: flow control blocks the scan
	for i := range keys {
		s.putAsRoot(t, fmt.Sprint("a", i, strings.Repeat("x", 10_000)), "v")
	}
	s.putAsRoot(t, "secret", "v")
	list := func(ctx context.Context, change func()) (found int, err error) {
		stream, err := admin.NewBrowseClient(s.dialNarrow(t)).List(ctx, new(admin.ListRequest))
		for first := true; err == nil; first = false {
			var r *admin.ListResponse
			r, err = stream.Recv()
			if first && err == nil {
				change()
			}
			found += len(r.GetChildren())
		}
		s.expectReleased(t)
		return found, err
	}
	if n, err := list(s.asAlice(t), func() { s.changeRules(t, harmlessChanges[0]); s.putAsRoot(t, "az", "v") }); n != keys || !errors.Is(err, io.EOF) {
		t.Errorf("unrelated changes: %d keys, %v", n, err)
	}
	ctx, cancel := context.WithCancel(s.asAlice(t))
	if _, err := list(ctx, cancel); status.Code(err) != codes.Canceled {
		t.Errorf("canceled: %v", err)
	}
	if n, err := list(s.asAlice(t), func() { s.changeRules(t, revokeWriter) }); n >= keys || !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("revoked: %d keys, %v", n, err)
	}
	if _, err := list(t.Context(), s.streams.stop); status.Code(err) != codes.Unavailable {
		t.Errorf("stopped: %v", err)
	}
}
