// SPDX-License-Identifier: Apache-2.0

package s3server

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// Server is where a test finds a bucket: in memory, or that of a real MinIO if the test
// runs with the flag -minio, as in "make long".
type Server struct {
	URL    string
	CAFile string // empty: it speaks plain HTTP
}

var real = flag.Bool("minio", false, "run tests of backups in a bucket against MinIO (make minio)")

// Start runs a server until the test ends.
func Start(t testing.TB) Server {
	t.Helper()
	if !*real {
		return StartMemory(t).Server
	}
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, Bucket), 0o700); err != nil { // which makes the bucket
		t.Fatal(err)
	}
	command := exec.Command(testprocess.Program(t, ".build/minio/minio"), "server", dir, "--address=127.0.0.1:0", "--json", "--config-dir="+t.TempDir())
	command.Env = []string{"MINIO_ROOT_USER=" + ID, "MINIO_ROOT_PASSWORD=" + Secret, "MINIO_BROWSER=off", "MINIO_UPDATE=off", "HOME=" + t.TempDir()}
	p := testprocess.Start(t, command)
	return Server{URL: p.Await(t, `(http://127\.0\.0\.1:\d+)`, 1)[1]}
}
