// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestData_IsPrivateInAPublicDirectory(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	if err := os.Mkdir(data, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, which := range []string{"new", "existing"} {
		p := start(t, dir, nil, "--socket", filepath.Join(dir, "run", "cleat.sock")).ready()
		p.end(syscall.SIGTERM)
		err := filepath.Walk(data, func(path string, info fs.FileInfo, err error) error {
			if err != nil || path == data {
				return err
			}
			if info.Mode()&0o077 != 0 {
				t.Errorf("%s data: %s has mode %v", which, path, info.Mode())
			}
			if info.IsDir() || filepath.Dir(path) != data {
				return os.Chmod(path, info.Mode()|0o044)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if info, err := os.Stat(filepath.Join(dir, "run")); err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("the socket's group cannot reach it: %v, %v", info, err)
	}
}
