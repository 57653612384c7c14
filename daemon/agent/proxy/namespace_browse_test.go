// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"io"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

func TestNamespace_ScansAreRelativeToIt(t *testing.T) {
	m := startMember(t)
	for _, key := range []string{"t/a", "t/b/a", "t/c", "t/", "t0", "a"} {
		m.put(t, key, "v")
	}
	conn := startProxy(t, m.conn, Options{Namespace: "t/"})
	a, b := []byte("a"), []byte("b/")
	for _, c := range []struct {
		method        string
		request, want proto.Message
	}{
		{"List", &admin.ListRequest{Limit: 1}, &admin.ListResponse{Revision: 7, Children: []*admin.Child{{Key: a, ValueBytes: 1, ModRevision: 2}}, Next: b}},
		{"List", &admin.ListRequest{Limit: 1, Start: b}, &admin.ListResponse{Revision: 7, Children: []*admin.Child{{Key: b, Folder: true}}, Next: []byte("c")}},
		{"Search", &admin.SearchRequest{Pattern: "^a|t", Keys: true}, &admin.SearchResponse{Revision: 7, ScannedKeys: 3, Matches: []*admin.Match{{Key: a}}}},
		{"Usage", &admin.UsageRequest{Depth: 1, Limit: 1}, &admin.UsageResponse{
			Revision: 7, ScannedKeys: 3, Omitted: 2, Total: &admin.UsageEntry{Folder: true, Keys: 3, LiveBytes: 14},
			Entries: []*admin.UsageEntry{{Key: b, Folder: true, Keys: 1, LiveBytes: 6}},
		}},
	} {
		stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, "/cleat.admin.v1.Browse/"+c.method)
		if err != nil {
			t.Fatal(err)
		}
		got := c.want.ProtoReflect().New().Interface()
		for err = stream.SendMsg(c.request); err == nil; {
			part := c.want.ProtoReflect().New().Interface()
			err = stream.RecvMsg(part)
			proto.Merge(got, part)
		}
		if !errors.Is(err, io.EOF) || !proto.Equal(got, c.want) {
			t.Errorf("%s %v: got %v, %v", c.method, c.request, got, err)
		}
	}
}

func TestNamespace_RefusesActivityThatOthersGet(t *testing.T) {
	m := startMember(t)
	for n, want := range map[string]codes.Code{"": codes.OK, "t/": codes.PermissionDenied} {
		r, err := admin.NewActivityClient(startProxy(t, m.conn, Options{Namespace: n})).Report(t.Context(), new(admin.ReportRequest))
		if status.Code(err) != want || err == nil && len(r.Members) != 1 {
			t.Errorf("namespace %q: got %v, %v", n, r, err)
		}
	}
}
