// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// fakeVariable has the address at which the test binary runs as a fake server.
const fakeVariable = "CLEAT_BENCH_FAKE"

func TestMain(m *testing.M) {
	if address := os.Getenv(fakeVariable); address != "" {
		exit(serveFake(address))
	}
	os.Exit(m.Run())
}

// fakeServer accepts every put, finds every key, and is the leader.
type fakeServer struct {
	pb.UnimplementedKVServer
	pb.UnimplementedMaintenanceServer
}

func serveFake(address string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	s := grpc.NewServer()
	pb.RegisterKVServer(s, fakeServer{})
	pb.RegisterMaintenanceServer(s, fakeServer{})
	return s.Serve(l)
}

func (fakeServer) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	return &pb.PutResponse{}, nil
}

func (fakeServer) Txn(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error) {
	return &pb.TxnResponse{Header: &pb.ResponseHeader{}, Succeeded: true}, nil
}

func (fakeServer) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: r.Key}}}, nil
}

func (fakeServer) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: &pb.ResponseHeader{MemberId: 1}, Leader: 1}, nil
}

func fakeCommand(address string) (*exec.Cmd, error) {
	self, err := os.Executable()
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), fakeVariable+"="+address)
	return cmd, err
}

// fakeBench returns a short run in which a fake server stands in for cleat.
func fakeBench(t *testing.T, only string) bench {
	t.Helper()
	s := settings{workloadFilter: regexp.MustCompile(only), rounds: 2, warmup: 20 * time.Millisecond, window: 100 * time.Millisecond}
	fake := contender{
		name:      cleatTLS,
		command:   func(m *member) (*exec.Cmd, error) { return fakeCommand(m.address) },
		bootstrap: startAll,
		clientTLS: func(context.Context, *member) (*tls.Config, error) { return nil, nil },
	}
	return bench{settings: s, root: t.TempDir(), contenders: []contender{fake}, log: io.Discard}
}
