// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// unservedMember lets all requests for keys time out, and has no leader.
type unservedMember struct {
	pb.UnimplementedKVServer
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedAuthServer
}

func (unservedMember) Authenticate(context.Context, *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	return nil, rpctypes.ErrGRPCTimeout
}

func (unservedMember) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return nil, rpctypes.ErrGRPCTimeout
}

func (unservedMember) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	return nil, rpctypes.ErrGRPCTimeout
}

func (unservedMember) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return new(pb.StatusResponse), nil
}

func TestOutage_ExplainsATimeout(t *testing.T) {
	replaying, superseded := threeMembers(), threeMembers()
	replaying.Raft.Replaying, superseded.Superseded = true, "two was recovered"
	for want, s := range map[string]*admin.StatusResponse{
		"\ncleatctl: one (1) has not replayed its log since a crash": replaying,
		"\ncleatctl: two was recovered\n":                            superseded,
		"\ncleatctl: the cluster has no leader: start":               {Agent: new(admin.Agent)},
		"cleatctl status shows the state of the members\n":           threeMembers(),
	} {
		o := &ctltest.Admin{Reports: s}
		socket := ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) {
			pb.RegisterKVServer(r, unservedMember{})
			pb.RegisterMaintenanceServer(r, unservedMember{})
		})
		for line, changes := range map[string]bool{"get k": false, "put k v": true} {
			code, _, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket", socket)...)
			if code != cmdline.ExitFailed || !strings.Contains(stderr, want) || strings.Contains(stderr, "may or may not") != changes {
				t.Errorf("%s: exit code %d, want %q in %q", line, code, want, stderr)
			}
		}
	}
}

type fullMember struct{ pb.UnimplementedKVServer }

func (fullMember) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	return nil, rpctypes.ErrGRPCNoSpace
}

func TestNoSpace_AdviceFitsTheSizeOfTheStore(t *testing.T) {
	for size, small := range map[int64]bool{1e6: true, 9e9: false} {
		o := &ctltest.Admin{Reports: threeMembers()}
		o.Reports.Database, o.Reports.Space = &admin.Database{Size: size}, &admin.Space{Free: 1e8, Reserve: 1e9}
		for _, m := range o.Reports.Members {
			m.Status = &admin.StatusResponse{Database: o.Reports.Database, Space: o.Reports.Space}
		}
		socket := ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) { pb.RegisterKVServer(r, fullMember{}) })
		for _, line := range []string{"put k v", "status"} {
			code, stdout, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket", socket)...)
			if text := stdout + stderr; code != cmdline.ExitFailed || strings.Contains(text, "delete keys") == small || strings.Contains(text, "takes only 1.0 MB") != small {
				t.Errorf("%s with a store of %d bytes: exit code %d, %s", line, size, code, text)
			}
		}
	}
}

func TestOutage_ExplainsAFailedLogin(t *testing.T) {
	o := &ctltest.Admin{Reports: threeMembers()}
	o.Reports.Raft.Leader = 0
	socket := ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) { pb.RegisterAuthServer(r, unservedMember{}) })
	for _, line := range []string{"status", "recover --force-new-cluster"} {
		code, _, stderr := ctltest.Run(t, append(strings.Fields(line), "--user=root:pw", "--socket", socket)...)
		if code != cmdline.ExitFailed || !strings.Contains(stderr, "has no leader") || strings.Contains(stderr, "may or may not") {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}

func TestOutage_NamesTheClusterOfACopy(t *testing.T) {
	serve := func(leader uint64) string {
		o := &ctltest.Admin{Reports: threeMembers()}
		o.Reports.Raft.Leader = leader
		return ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) {
			pb.RegisterKVServer(r, unservedMember{})
			pb.RegisterClusterServer(r, unservedCluster{})
		})
	}
	up, down := serve(1), serve(0)
	for line, want := range map[string]string{
		"follow --from=unix://" + down + " --socket=" + up: "cleatctl: at the source, the cluster has no leader",
		"follow --from=unix://" + up + " --socket=" + down: "cleatctl: the cluster has no leader",
		"make-mirror unix://" + down + " --socket=" + up:   "cleatctl: at the destination, the cluster has no leader",
	} {
		if code, _, stderr := ctltest.Run(t, append(strings.Fields(line), "--command-timeout=50ms")...); code != cmdline.ExitFailed || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, want %q in %q", line, code, want, stderr)
		}
	}
}

type unservedCluster struct{ pb.UnimplementedClusterServer }

func (unservedCluster) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return nil, rpctypes.ErrGRPCTimeout
}

// silentStore responds to no read.
type silentStore struct{ pb.UnimplementedKVServer }

func (silentStore) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (silentStore) Txn(ctx context.Context, _ *pb.TxnRequest) (*pb.TxnResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestOutage_AFailedReadChangesNothing(t *testing.T) {
	o := &ctltest.Admin{Reports: threeMembers()}
	socket := ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) { pb.RegisterKVServer(r, silentStore{}) })
	for _, line := range []string{"check perf", "undo k --to=5"} {
		code, _, stderr := ctltest.Run(t, append(strings.Fields(line), "--command-timeout=200ms", "--socket", socket)...)
		if code != cmdline.ExitFailed || !strings.Contains(stderr, "timed out") || strings.Contains(stderr, "may or may not") {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}

func TestOutage_ExplainsATemplatesTimeout(t *testing.T) {
	o, template := &ctltest.Admin{Reports: threeMembers()}, filepath.Join(t.TempDir(), "template")
	o.Reports.Raft.Leader = 0
	if err := os.WriteFile(template, []byte(`{{ getv "k" }}`), 0o600); err != nil {
		t.Fatal(err)
	}
	socket := ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) { pb.RegisterKVServer(r, silentStore{}) })
	code, _, stderr := ctltest.Run(t, "render", template, template+".out", "--once", "--command-timeout=50ms", "--socket", socket)
	if code != cmdline.ExitFailed || !strings.Contains(stderr, "has no leader") || strings.Contains(stderr, "may or may not") {
		t.Errorf("exit code %d, %q", code, stderr)
	}
}

func TestRecover_RefusesToSplitTheCluster(t *testing.T) {
	superseded, returned := threeMembers(), threeMembers()
	superseded.Superseded = "two was recovered"
	returned.Raft.Leader, returned.Members[0].Status.OtherClusters = 0, []*admin.OtherCluster{{MemberId: 2, Relation: "former"}}
	for _, s := range []*admin.StatusResponse{superseded, returned} {
		code, _, stderr := ctltest.Run(t, "recover", "--force-new-cluster", "--socket", (&ctltest.Admin{Reports: s}).Open(t))
		if code != cmdline.ExitFailed || !strings.Contains(stderr, "would split the cluster") || !strings.Contains(stderr, " was recovered") {
			t.Errorf("exit code %d, %q", code, stderr)
		}
	}
}
