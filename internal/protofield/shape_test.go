// SPDX-License-Identifier: Apache-2.0

package protofield

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func nestedTxns(levels int) []byte {
	r := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{}}}}}
	for range levels {
		r = &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}}}
	}
	encoded, _ := proto.Marshal(r) // it has no strings, which could be invalid
	return encoded
}

func TestMeasure_RefusesWhatIsCostlyToDecode(t *testing.T) {
	repeat := func(text string, count int) []byte { return bytes.Repeat([]byte(text), count) }
	for name, c := range map[string]struct {
		kind    proto.Message
		encoded []byte
		want    error
	}{
		"255 nested transactions":    {&pb.TxnRequest{}, nestedTxns(255), nil},
		"256 nested transactions":    {&pb.TxnRequest{}, nestedTxns(256), ErrTooDeep},
		"unknown groups in a row":    {&pb.PutRequest{}, repeat("\x7b\x7c", 1000), nil},
		"nested unknown groups":      {&pb.PutRequest{}, repeat("\x7b", 1000), ErrTooDeep},
		"1,024 URLs":                 {&pb.MemberAddRequest{}, repeat("\x0a\x03url", 1024), nil},
		"1,025 URLs":                 {&pb.MemberAddRequest{}, repeat("\x0a\x00", 1025), ErrListTooLong},
		"URLs after a group":         {&pb.MemberAddRequest{}, repeat("\x7b\x7c\x0a\x00", 1025), ErrListTooLong},
		"unpacked filters":           {&pb.WatchCreateRequest{}, repeat("\x28\x00", 1025), ErrListTooLong},
		"packed filters in pieces":   {&pb.WatchCreateRequest{}, repeat("\x2a\x02\x00\x00", 513), ErrListTooLong},
		"filters of merged requests": {&pb.WatchRequest{}, repeat("\x0a\x03\x2a\x01\x00", 1025), ErrListTooLong},
	} {
		if _, err := Measure(c.kind.ProtoReflect().Descriptor(), c.encoded); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func decodedShape(r *pb.TxnRequest) (elements, levels int) {
	elements = len(r.GetCompare())
	for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
		more, below := decodedShape(op.GetRequestTxn())
		elements, levels = elements+1+more, max(levels, below+1)
	}
	return elements, levels
}

func FuzzMeasure(f *testing.F) {
	f.Add([]byte("\x0a\x00\x12\x04\x22\x02\x1a\x00"))
	f.Add([]byte("\x7b\x0a\x00\x7c\x0a\x00\x12"))
	f.Add(nestedTxns(3))
	f.Fuzz(func(t *testing.T, encoded []byte) {
		r := new(pb.TxnRequest)
		got, err := Measure(r.ProtoReflect().Descriptor(), encoded)
		if err != nil || proto.Unmarshal(encoded, r) != nil {
			return
		}
		if elements, levels := decodedShape(r); got.Elements < elements || got.Elements > len(encoded)/2 || got.Depth < levels {
			t.Errorf("got %+v for %d elements in %d levels", got, elements, levels)
		}
	})
}
