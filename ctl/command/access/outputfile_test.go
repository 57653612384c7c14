// SPDX-License-Identifier: Apache-2.0

package access

import (
	"crypto/sha256"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
	"github.com/cleatd/cleat/test/support/unraced"
)

type snapshotSender struct {
	pb.UnimplementedMaintenanceServer
}

func (snapshotSender) Snapshot(_ *pb.SnapshotRequest, out pb.Maintenance_SnapshotServer) error {
	data := make([]byte, 4096)
	sum := sha256.Sum256(data)
	return out.Send(&pb.SnapshotResponse{Blob: append(data, sum[:]...)})
}

// namedOutputs are the commands that write a file that the user names.
func namedOutputs(t *testing.T) map[string]func(path string) (code int, stdout, stderr string) {
	unraced.Skip(t, "computes at length in one goroutine")
	key, cert := new(fakeKeyAdmin), new(fakeCertAdmin)
	keySocket, certSocket := ctltest.Serve(t, key), cert.serve(t, cert)
	snapshotSocket := ctltest.Serve(t, new(ctltest.Admin), func(s grpc.ServiceRegistrar) { pb.RegisterMaintenanceServer(s, snapshotSender{}) })
	pass := phrase(t, "six words that nobody else knows")
	return map[string]func(string) (int, string, string){
		"cert crl": func(path string) (int, string, string) {
			return ctltest.Run(t, "cert", "crl", "--out", path, "--socket", certSocket)
		},
		"ca key export": func(path string) (int, string, string) {
			return ctltest.Run(t, "ca", "key", "export", path, "--passphrase-file", pass, "--socket", keySocket)
		},
		"snapshot save": func(path string) (int, string, string) {
			return ctltest.Run(t, "snapshot", "save", path, "--consistency", "s", "--socket", snapshotSocket)
		},
	}
}

func TestOutputFile_ReplacesTheTargetOfALink(t *testing.T) {
	for name, save := range namedOutputs(t) {
		dir := t.TempDir()
		link, target := filepath.Join(dir, "link"), filepath.Join(dir, "below", "target")
		if err := os.Mkdir(filepath.Dir(target), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(filepath.Join("below", "target"), link); err != nil {
			t.Fatal(err)
		}
		if code, _, stderr := save(link); code != cmdline.ExitOK {
			t.Errorf("%s: exit code %d, %q", name, code, stderr)
		}
		if info, err := os.Lstat(link); err != nil || info.Mode()&os.ModeSymlink == 0 {
			t.Errorf("%s: the link is gone: %v, %v", name, info, err)
		}
		if content, err := os.ReadFile(target); err != nil || len(content) == 0 {
			t.Errorf("%s: the target has %d bytes, %v", name, len(content), err)
		}
	}
}

func TestOutputFile_WritesIntoAPipe(t *testing.T) {
	for name, save := range namedOutputs(t) {
		path := filepath.Join(t.TempDir(), "pipe")
		if err := unix.Mkfifo(path, 0o600); err != nil {
			t.Fatal(err)
		}
		read := make(chan []byte, 1)
		go func() {
			f, err := os.Open(path)
			if err != nil {
				read <- nil
				return
			}
			defer f.Close()
			content, _ := io.ReadAll(f)
			read <- content
		}()
		if code, _, stderr := save(path); code != cmdline.ExitOK {
			t.Fatalf("%s: exit code %d, %q", name, code, stderr)
		}
		if content := <-read; len(content) == 0 {
			t.Errorf("%s: nothing came through the pipe", name)
		}
		if info, err := os.Lstat(path); err != nil || info.Mode()&os.ModeNamedPipe == 0 {
			t.Errorf("%s: the pipe is gone: %v, %v", name, info, err)
		}
	}
}

func TestOutputFile_HyphenIsStandardOutput(t *testing.T) {
	for name, save := range namedOutputs(t) {
		code, stdout, stderr := save("-")
		if code != cmdline.ExitOK || stdout == "" || strings.Contains(stdout, "xported") {
			t.Errorf("%s: exit code %d, %d bytes, %q", name, code, len(stdout), stderr)
		}
		if _, err := os.Lstat("-"); err == nil {
			t.Errorf("%s wrote a file named -", name)
		}
	}
}
