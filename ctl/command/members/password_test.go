// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeAuth accepts the password "secret".
type fakeAuth struct{ pb.UnimplementedAuthServer }

func (fakeAuth) Authenticate(_ context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if r.GetPassword() != "secret" {
		return nil, rpctypes.ErrGRPCAuthFailed
	}
	return &pb.AuthenticateResponse{Token: "token"}, nil
}

func (fakeMaintenance) Defragment(context.Context, *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	return &pb.DefragmentResponse{}, nil
}

// twoEndpoints serves two followers that need a password, and returns the flag that names them.
func twoEndpoints(t *testing.T) string {
	members := []*pb.Member{{ID: 1}, {ID: 2}}
	for _, m := range members {
		c := &fakeCluster{members: members, leader: 3}
		m.ClientURLs = []string{"unix://" + ctltest.Serve(t, &ctltest.Admin{}, func(r grpc.ServiceRegistrar) {
			pb.RegisterClusterServer(r, c)
			pb.RegisterMaintenanceServer(r, fakeMaintenance{fakeCluster: c})
			pb.RegisterAuthServer(r, fakeAuth{})
		})}
	}
	return "--endpoints=" + members[0].ClientURLs[0] + "," + members[1].ClientURLs[0]
}

func TestPassword_IsTypedOnceAndWithoutADeadline(t *testing.T) {
	const timeout = 4 * time.Second
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"endpoint status", "endpoint status --cluster", "defrag --cluster", "move-leader a2"} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			terminal, program := ctltest.OpenTerminal(t)
			ctx, cancel := context.WithTimeout(t.Context(), 10*timeout) // a second prompt waits forever
			defer cancel()
			run := exec.CommandContext(ctx, self, append(strings.Fields(line), twoEndpoints(t), "--user=bob", "--dial-timeout=20s", "--command-timeout="+timeout.String())...)
			run.Env, run.Stdin = append(os.Environ(), "CLEATCTL_TEST_MAIN=1"), program
			pipe, err := run.StderrPipe()
			if err == nil {
				err = run.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			stderr := bufio.NewReader(pipe)
			prompt, _ := stderr.ReadString(':')
			time.Sleep(timeout) // the user types slowly; the other process has no fake clock
			if _, err := terminal.WriteString("secret\n"); err != nil {
				t.Error(err)
			}
			rest, _ := io.ReadAll(stderr)
			if err := run.Wait(); err != nil || prompt+string(rest) != "Password for bob: \n" {
				t.Errorf("%v; standard error is %q", err, prompt+string(rest))
			}
		})
	}
}
