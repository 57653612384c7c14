// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// floorVariable in the environment makes this program the floor. Like cleatd, it lets
// the kernel wake its threads late, and executes itself again for that: the value is
// then slackSet.
const (
	floorVariable = "CLEAT_BENCH_FLOOR"
	slackSet      = "slack set"
	timerSlack    = 2_000_000 // ns
)

// floor is a server with etcd's API, mutual TLS and grpc-go, but without raft or a store.
// It syncs puts to a file, in a cluster also to a follower's, and sends their events.
// Its answers are prepared: a get has the value of the last put, a range always the same
// keys.
type floor struct {
	journal  *journal
	watchers floorWatchers
	codec    encoding.CodecV2

	put, keys, page, deleted, txn encodedResponse
	get                           atomic.Pointer[floorGet]
}

// floorGet is the response to gets.
type floorGet struct {
	valueBytes int
	response   encodedResponse
}

// encodedResponse is a response in wire format.
type encodedResponse []byte

// encodedCodec sends an encodedResponse as it is, and encodes everything else.
type encodedCodec struct{ encoding.CodecV2 }

func (c encodedCodec) Marshal(v any) (mem.BufferSlice, error) {
	if r, encoded := v.(encodedResponse); encoded {
		return mem.BufferSlice{mem.SliceBuffer(r)}, nil
	}
	return c.CodecV2.Marshal(v)
}

// serveFloor serves until the process is killed.
func serveFloor(args []string) error {
	if len(args) < 7 {
		return errors.New("the floor wants ADDRESS CA CERTIFICATE KEY DIRECTORY PEER-ADDRESS LEADER-ADDRESS [FOLLOWER-ADDRESS...]")
	}
	if os.Getenv(floorVariable) != slackSet {
		return executeWithSlack()
	}
	config, err := credentials{ca: args[1], cert: args[2], key: args[3]}.load()
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", args[0])
	if err != nil {
		return err
	}
	f, err := newFloor(filepath.Join(args[4], "floor"))
	if err != nil {
		return err
	}
	members, puts, err := joinFloors(args[5], args[6:], config, f.journal.sync)
	if err != nil {
		return err
	}
	f.journal = puts
	s := grpc.NewServer(grpc.Creds(grpccredentials.NewTLS(config)), grpc.ForceServerCodecV2(encodedCodec{f.codec}))
	s.RegisterService(f.service(), nil)
	pb.RegisterWatchServer(s, &f.watchers)
	pb.RegisterMaintenanceServer(s, members)
	return s.Serve(l)
}

func executeWithSlack() error {
	runtime.LockOSThread() // the slack belongs to the thread
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, timerSlack, 0, 0, 0); err != nil {
		return err
	}
	if err := os.Setenv(floorVariable, slackSet); err != nil {
		return err
	}
	return syscall.Exec("/proc/self/exe", os.Args, os.Environ())
}

var floorHeader = &pb.ResponseHeader{ClusterId: 1, MemberId: 1, Revision: 2, RaftTerm: 2}

func newFloor(file string) (*floor, error) {
	f := &floor{codec: encoding.GetCodecV2("proto")}
	var err error
	if f.journal, err = openJournal(file); err != nil {
		return nil, err
	}
	var kvs []*mvccpb.KeyValue
	for i := range rangeKeys {
		kvs = append(kvs, floorRecord([]byte(rangeKey(i)), []byte(value())))
	}
	var failed error
	encode := func(v any) encodedResponse {
		encoded, err := f.encode(v)
		failed = errors.Join(failed, err)
		return encoded
	}
	f.put = encode(&pb.PutResponse{Header: floorHeader})
	f.keys = encode(&pb.RangeResponse{Header: floorHeader, Kvs: kvs, Count: rangeKeys})
	f.page = encode(&pb.RangeResponse{Header: floorHeader, Kvs: kvs[:pageKeys], Count: rangeKeys, More: true})
	f.deleted = encode(&pb.DeleteRangeResponse{Header: floorHeader, Deleted: 1})
	f.txn = encode(&pb.TxnResponse{Header: floorHeader, Succeeded: true, Responses: []*pb.ResponseOp{
		{Response: &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{Header: floorHeader}}}}})
	return f, errors.Join(failed, f.prepareGet(kvs[0].Value))
}

func floorRecord(key, value []byte) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: key, Value: value, CreateRevision: 2, ModRevision: 2, Version: 1}
}

func (f *floor) encode(v any) (encodedResponse, error) {
	data, err := f.codec.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("encode a response: %w", err)
	}
	return data.Materialize(), nil
}

// prepareGet makes gets return a value, if their last one has another size.
func (f *floor) prepareGet(value []byte) error {
	if last := f.get.Load(); last != nil && last.valueBytes == len(value) {
		return nil
	}
	response, err := f.encode(&pb.RangeResponse{Header: floorHeader, Kvs: []*mvccpb.KeyValue{floorRecord([]byte(rangeKey(0)), value)}, Count: 1})
	f.get.Store(&floorGet{len(value), response})
	return err
}

// service describes etcd's KV service without Compact. The generated description
// cannot be used: its handlers return typed messages.
func (f *floor) service() *grpc.ServiceDesc {
	return &grpc.ServiceDesc{
		ServiceName: "etcdserverpb.KV",
		HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			{MethodName: "Put", Handler: respond(f.handlePut)},
			{MethodName: "Range", Handler: respond(f.handleRange)},
			{MethodName: "DeleteRange", Handler: respond(func(*pb.DeleteRangeRequest) (encodedResponse, error) { return f.deleted, nil })},
			{MethodName: "Txn", Handler: respond(func(*pb.TxnRequest) (encodedResponse, error) { return f.txn, nil })},
		},
	}
}

func respond[Request any](handle func(*Request) (encodedResponse, error)) grpc.MethodHandler {
	return func(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		request := new(Request)
		if err := decode(request); err != nil {
			return nil, err
		}
		return handle(request)
	}
}

func (f *floor) handlePut(r *pb.PutRequest) (encodedResponse, error) {
	if err := f.journal.append(r.Value); err != nil {
		return nil, err
	}
	f.watchers.notify(r.Key, r.Value)
	return f.put, f.prepareGet(r.Value)
}

func (f *floor) handleRange(r *pb.RangeRequest) (encodedResponse, error) {
	switch {
	case len(r.RangeEnd) == 0:
		return f.get.Load().response, nil
	case r.Limit > 0:
		return f.page, nil
	}
	return f.keys, nil
}
