// SPDX-License-Identifier: Apache-2.0

package keys_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeAgent tells its namespace in a trailer, or refuses to show a role.
type fakeAgent struct {
	pb.UnimplementedAuthServer
	trailer metadata.MD
}

func (a *fakeAgent) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	return new(pb.AuthStatusResponse), grpc.SetTrailer(ctx, a.trailer)
}

// undoFrom runs undo --from with a shell script as cleatd, and returns its standard error.
func undoFrom(t *testing.T, agent *fakeAgent, script string) string {
	t.Helper()
	programs := t.TempDir()
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	ctltest.WriteFile(t, filepath.Join(programs, "cleatd"), "#!/bin/sh\n"+script+"\nexit 1\n", 0o700)
	socket := ctltest.Serve(t, &ctltest.Admin{}, func(r grpc.ServiceRegistrar) {
		pb.RegisterKVServer(r, timingOut{})
		pb.RegisterAuthServer(r, agent)
	})
	_, _, stderr := ctltest.Run(t, "--socket", socket, "undo", "a", "--from", "backup.db")
	return stderr
}

func TestUndoFrom_FindsOutAboutANamespace(t *testing.T) {
	for name, c := range map[string]struct {
		agent   fakeAgent
		refused bool
	}{
		"a namespace":  {fakeAgent{trailer: metadata.Pairs(admin.AgentNamespaceTrailer, "web/")}, true},
		"no namespace": {fakeAgent{trailer: metadata.Pairs(admin.AgentNamespaceTrailer, "")}, false},
		"a member":     {fakeAgent{}, false},
	} {
		if stderr := undoFrom(t, &c.agent, ""); strings.Contains(stderr, "limits you to a namespace") != c.refused {
			t.Errorf("%s: %q", name, stderr)
		}
	}
}

func TestUndoFrom_AdvisesAnotherDirectoryOnAFullDisk(t *testing.T) {
	for script, want := range map[string]bool{
		"echo reason=DISK_FULL >&3":      true,
		"echo 'the file is corrupt' >&2": false,
	} {
		if stderr := undoFrom(t, new(fakeAgent), script); strings.Contains(stderr, "set TMPDIR") != want {
			t.Errorf("%s: %q", script, stderr)
		}
	}
}
