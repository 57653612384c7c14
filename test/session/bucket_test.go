// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// A cluster of three is lost with all its disks. One command restores it from the bucket,
// and others join it again.
func TestBucket_RestoresALostCluster(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s := s3server.Start(t)
	bucket := "s3://" + s3server.Bucket + "/cleat"
	flags := append([]string{plaintextBackups, "--backup-to=" + bucket, "--backup-s3-endpoint=" + s.URL}, joinable...)
	if s.CAFile != "" {
		flags = append(flags, "--backup-s3-ca-file="+s.CAFile)
	}

	one := startCleatd(t, flags...)
	others := []member{startJoined(t, one, "--name=two"), startJoined(t, one, "--name=three")}
	others[0].must(t, "put foo bar")
	one.must(t, "backup now")
	newest, _, _ := strings.Cut(strings.TrimPrefix(one.must(t, "backup verify"), "Good: "), ",")
	if out := one.must(t, "backup list"); !strings.Contains(out, newest) {
		t.Errorf("backup list prints\n%s\nwithout %s", out, newest)
	}
	for _, m := range append(others, one) {
		m.Stop()
		if strings.Contains(m.Log(), s3server.Secret) {
			t.Error("the log has the secret key")
		}
	}

	restore := func(url, dir string) string {
		out, _ := exec.Command(program(t, cleatd), append([]string{"restore", url, "--data-dir=" + dir}, flags...)...).CombinedOutput() // some fail
		return string(out)
	}
	data := filepath.Join(testprocess.TempDir(t), "data")
	if out := restore(bucket, data); !strings.Contains(out, "The newest backup was "+bucket+"/"+newest+".\n") {
		t.Fatalf("restore printed %s", out)
	}
	restored := startCleatd(t, append(flags, "--data-dir="+data)...)
	again := startJoined(t, restored, "--name=two")
	if got := again.must(t, "get foo"); got != "foo\nbar\n" {
		t.Errorf("the restored cluster has %q", got)
	}

	restored.must(t, "backup now") // now the bucket has backups of two clusters
	empty := filepath.Join(testprocess.TempDir(t), "data")
	for _, c := range []struct{ url, dir, want string }{
		{bucket + "/" + newest, data, "is in use"},
		{bucket, empty, bucket + " has those of 2 clusters; append the name of one"},
		{bucket + "/none", empty, bucket + "/none has none"},
		{bucket + "/none.db", empty, "(NoSuchKey)"},
		{bucket + "/" + newest, empty, "Restored 1 changes, 0 leases"},
	} {
		if out := restore(c.url, c.dir); !strings.Contains(out, c.want) {
			t.Errorf("restore %s printed %s, want %q", c.url, out, c.want)
		}
	}
}
