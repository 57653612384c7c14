// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// saveFrom saves what a member sends.
func saveFrom(t *testing.T, from io.Reader, path string) error {
	_, err := saveSnapshot(t.Context(), func(_ context.Context, to io.Writer) (string, error) {
		_, err := io.Copy(to, from)
		return "", err
	}, io.Discard, path)
	return err
}

func snapshotOf(b byte) []byte {
	pages := bytes.Repeat([]byte{b}, 8192)
	sum := sha256.Sum256(pages)
	return append(pages, sum[:]...)
}

// Two saves to the same file at the same time leave one complete file.
func TestSnapshotSave_TwoToOneFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup.db")
	has := func(want []byte, files int) {
		t.Helper()
		got, err := os.ReadFile(path)
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%d bytes, not those that were sent: %v", len(got), err)
		}
		if left, err := os.ReadDir(filepath.Dir(path)); err != nil || len(left) != files {
			t.Errorf("files %v: %v", left, err)
		}
	}
	first, second := snapshotOf('1'), snapshotOf('2')
	from, to := io.Pipe()
	done := make(chan error, 1)
	go func() { done <- saveFrom(t, from, path) }()
	if _, err := to.Write(first[:5000]); err != nil {
		t.Fatal(err)
	}
	if err := saveFrom(t, bytes.NewReader(second), path); err != nil {
		t.Fatal(err)
	}
	has(second, 2) // with the temporary file of the first save
	if _, err := to.Write(first[5000:]); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(to.Close(), <-done); err != nil {
		t.Fatal(err)
	}
	has(first, 1)
}

func TestSnapshotSave_FailureKeepsTheOldFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "backup.db")
	good := snapshotOf('1')
	if err := saveFrom(t, bytes.NewReader(good), path); err != nil {
		t.Fatal(err)
	}
	changed := bytes.Clone(good)
	changed[100] ^= 1
	for name, from := range map[string]io.Reader{
		"cut":     bytes.NewReader(good[:4096+32]),
		"changed": bytes.NewReader(changed),
		"broken":  io.MultiReader(bytes.NewReader(good[:100]), broken{}),
	} {
		if err := saveFrom(t, from, path); err == nil {
			t.Errorf("%s: saved", name)
		}
	}
	got, err := os.ReadFile(path)
	left, also := os.ReadDir(dir)
	if err != nil || also != nil || !bytes.Equal(got, good) || len(left) != 1 {
		t.Errorf("%d bytes and %v: %v, %v", len(got), left, err, also)
	}
}

type broken struct{}

func (broken) Read([]byte) (int, error) { return 0, errors.New("the connection is gone") }

// test/session restores with the real cleatd.
func TestSnapshotRestore_RunsCleatdAndSeparatesItsOutput(t *testing.T) {
	programs := t.TempDir()
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	ctltest.WriteFile(t, filepath.Join(programs, "cleatd"), `#!/bin/sh
echo "1 3" >&3
echo "$*"
echo "2 3
3" >&3
echo "cleatd: $EXIT" >&2
exit $EXIT
`, 0o700)

	t.Setenv("EXIT", "0")
	code, stdout, stderr := ctltest.Run(t, "snapshot", "restore", "backup.db", "--json", "--skip-hash-check")
	if code != cmdline.ExitOK || stdout != "restore --skip-hash-check --json --progress-fd 3 -- backup.db\n" || stderr != "cleatd: 0\n" {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
	t.Setenv("EXIT", "2")
	if code, _, stderr := ctltest.Run(t, "snapshot", "restore", "backup.db"); code != cmdline.ExitFailed || !strings.HasPrefix(stderr, "cleatd: 2\ncleatctl: restore: ") || !strings.Contains(stderr, "exited with code 2, see above") {
		t.Errorf("exit code %d, %q", code, stderr)
	}
}

// snapshotMember sends pages of the letter l for a linearizable request, and otherwise of s.
type snapshotMember struct {
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	hasQuorum bool
}

func (m snapshotMember) MemberList(_ context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if r.Linearizable && !m.hasQuorum {
		return nil, rpctypes.ErrGRPCTimeout
	}
	return new(pb.MemberListResponse), nil
}

func (snapshotMember) Snapshot(_ *pb.SnapshotRequest, out pb.Maintenance_SnapshotServer) error {
	if metadata.ValueFromIncomingContext(out.Context(), admin.LinearizableKey) != nil {
		return out.Send(&pb.SnapshotResponse{Blob: snapshotOf('l')})
	}
	return out.Send(&pb.SnapshotResponse{Blob: snapshotOf('s')})
}

func (m snapshotMember) serve(t *testing.T) string {
	return ctltest.Serve(t, new(ctltest.Admin), func(s grpc.ServiceRegistrar) {
		pb.RegisterClusterServer(s, m)
		pb.RegisterMaintenanceServer(s, m)
	})
}

func TestSnapshotSave_IsCurrentUnlessItIsSerializable(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup.db")
	save := func(m snapshotMember, wantCode int, wantPages byte, flags ...string) (stderr string) {
		t.Helper()
		code, _, stderr := ctltest.Run(t, append([]string{"snapshot", "save", path, "--socket", m.serve(t)}, flags...)...)
		if got, err := os.ReadFile(path); code != wantCode || !bytes.Equal(got, snapshotOf(wantPages)) {
			t.Errorf("%v: exit code %d, the file begins with %.1q: %v, %s", flags, code, got, err, stderr)
		}
		return stderr
	}
	save(snapshotMember{hasQuorum: true}, cmdline.ExitOK, 'l')
	stderr := save(snapshotMember{}, cmdline.ExitFailed, 'l', "--command-timeout=200ms")
	if !strings.Contains(stderr, "--consistency s") {
		t.Errorf("the refusal is %q", stderr)
	}
	save(snapshotMember{}, cmdline.ExitOK, 's', "--consistency", "s")
}
