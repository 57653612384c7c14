// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/protofield"
)

func nestedTxn(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func TestAdmission_TransactionCountsItsDecodedSize(t *testing.T) {
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 8 << 20 })}
	c := pb.NewKVClient(s.dial(t))
	inner := nestedTxn(&pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{notCreated([]byte("k"))}, 64)})
	_, err := c.Txn(t.Context(), &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{inner}, 64)})
	wantStatus(t, "4,096 compares", err, admission.ErrTooManyTxnParts)
	_, err = c.Txn(t.Context(), &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{inner}, 16)})
	wantStatus(t, "1,024 compares", err, nil)
	s.expectReleased(t)
}

// The gateway decodes a request before the limits of a transaction apply.
func TestAdmission_JSONCountsItsObjects(t *testing.T) {
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 8 << 20 })}
	_, body := s.post(t, "/v3/kv/txn", `{"compare":[`+strings.Repeat("{},", 30_000)+`{}]}`)
	if want := status.Convert(admission.ErrTooManyOpen).Message(); !strings.Contains(body, want) {
		t.Errorf("got %.200s", body)
	}
}

func TestAdmission_JSONCountsItsNesting(t *testing.T) {
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 8 << 20 })}
	_, body := s.post(t, "/v3/kv/range", `{"key":"YQ==","unknown":`+strings.Repeat("[", 9000)+strings.Repeat("]", 9000)+`}`)
	if want := status.Convert(admission.ErrTooManyOpen).Message(); !strings.Contains(body, want) {
		t.Errorf("got %.200s", body)
	}
}

func TestAdmission_RefusesDeepNestingAndLongLists(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	conn, deep := s.dial(t), &pb.TxnRequest{}
	for range 300 {
		deep = &pb.TxnRequest{Success: []*pb.RequestOp{nestedTxn(deep)}}
	}
	_, err := pb.NewKVClient(conn).Txn(t.Context(), deep)
	wantStatus(t, "300 levels", err, protofield.ErrTooDeep)
	_, err = pb.NewClusterClient(conn).MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: make([]string, 2000)})
	wantStatus(t, "2,000 URLs", err, protofield.ErrListTooLong)

	w := s.watchStream(t)
	create := &pb.WatchCreateRequest{Key: []byte("k"), Filters: make([]pb.WatchCreateRequest_FilterType, 2000)}
	if err := w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.stream.Recv(); !strings.Contains(status.Convert(err).Message(), status.Convert(protofield.ErrListTooLong).Message()) {
		t.Errorf("2,000 filters: got %v", err)
	}
}
