// SPDX-License-Identifier: Apache-2.0

package credential

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/s3"
)

func TestJoinAddress_FromCredential(t *testing.T) {
	for name, c := range map[string]struct {
		files     map[string]string
		settings  settings.Config
		want, err string
	}{
		"none":                       {},
		"by its name":                {files: map[string]string{"join": "db1:2380\n"}, want: "db1:2380"},
		"as Notepad saves it":        {files: map[string]string{"join": "\ufeffdb1:2380\r\n"}, want: "db1:2380"},
		"by the name of an import":   {files: map[string]string{"cleatd.join": "db1:2380"}, want: "db1:2380"},
		"several, in lines":          {files: map[string]string{"join": "db1:2380\ndb2:2380,db3:2380\n"}, want: "db1:2380 db2:2380 db3:2380"},
		"the setting before it":      {files: map[string]string{"join": "db1:2380"}, settings: settings.Config{Join: []string{"db2:2380"}}, want: "db2:2380"},
		"one that is no address":     {files: map[string]string{"join": "db1\n"}, err: `"db1" has no port; write HOST:PORT, such as db1:2380`},
		"an empty one":               {files: map[string]string{"join": ""}, err: `it is empty`},
		"one that is not ours":       {files: map[string]string{"other": "x"}},
		"another's name and nothing": {files: map[string]string{"cleat.join": "db1:2380"}},
	} {
		dir := t.TempDir()
		for file, text := range c.files {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o400); err != nil {
				t.Fatal(err)
			}
		}
		t.Setenv("CREDENTIALS_DIRECTORY", dir)
		got, err := JoinAddresses(&c.settings)
		if strings.Join(got, " ") != c.want || c.err == "" && err != nil || c.err != "" && (!errors.Is(err, settings.ErrConfig) || !strings.Contains(err.Error(), c.err)) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestClusterKey_UnitsDefaultIsNoCredential(t *testing.T) {
	unit, err := os.ReadFile("../../packaging/systemd/cleatd.service")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(unit), "\nSetCredential=cluster.key:")
	unsealed, _, _ := strings.Cut(rest, "\n")
	for name, c := range map[string]struct {
		files map[string]string
		want  string
	}{
		"no key":       {map[string]string{"cluster.key": unsealed}, ""},
		"a plain key":  {map[string]string{"cluster.key": unsealed, "cleatd.cluster.key": "plain"}, "cleatd.cluster.key"},
		"a sealed key": {map[string]string{"cluster.key": "seal", "cleatd.cluster.key": "plain"}, "cluster.key"},
		"an empty key": {map[string]string{"cluster.key": ""}, "cluster.key"},
	} {
		dir := t.TempDir()
		for file, text := range c.files {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o400); err != nil {
				t.Fatal(err)
			}
		}
		t.Setenv("CREDENTIALS_DIRECTORY", dir)
		if got, err := Path(ClusterKey); err != nil || strings.TrimPrefix(got, dir+"/") != c.want {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestNames_AreThoseThatTheUnitLoads(t *testing.T) {
	unit, err := os.ReadFile("../../packaging/systemd/cleatd.service")
	if err != nil {
		t.Fatal(err)
	}
	var loaded []string
	for _, m := range regexp.MustCompile(`(?m)^LoadCredential=(.*:)?cleatd\.(.*)$`).FindAllStringSubmatch(string(unit), -1) {
		loaded = append(loaded, m[2])
	}
	if !slices.Equal(slices.Sorted(slices.Values(loaded)), slices.Sorted(slices.Values(Names()))) {
		t.Errorf("the unit loads %q, and the names are %q", loaded, Names())
	}
}

func TestS3Keys_FromTheCredentialElseTheEnvironment(t *testing.T) {
	keysOf := func(id string) s3.Keys {
		keys, err := s3.ReadKeys(func(name string) string {
			return map[string]string{"AWS_ACCESS_KEY_ID": id, "AWS_SECRET_ACCESS_KEY": "the-secret"}[name]
		})
		if err != nil {
			t.Fatal(err)
		}
		return keys
	}
	dir := t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", dir)
	t.Setenv("AWS_ACCESS_KEY_ID", "environment")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "the-secret")
	t.Setenv("AWS_SESSION_TOKEN", "")
	if got, err := S3Keys(); err != nil || got != keysOf("environment") {
		t.Errorf("without a credential: %v", err)
	}
	path := filepath.Join(dir, "s3-keys")
	if err := os.WriteFile(path, []byte("AWS_ACCESS_KEY_ID=file\nAWS_SECRET_ACCESS_KEY=the-secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := S3Keys(); err != nil || got != keysOf("file") {
		t.Errorf("with a credential: %v", err)
	}
	if err := os.WriteFile(path, []byte("the-secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := S3Keys(); err == nil || !strings.Contains(err.Error(), "credential s3-keys: line 1: expected NAME=value") || strings.Contains(err.Error(), "the-secret") {
		t.Errorf("with a broken credential: %v", err)
	}
}
