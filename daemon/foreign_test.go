// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestForeignFiles_RefusedWithoutAMember(t *testing.T) {
	for name, c := range map[string]struct{ file, want string }{
		"etcd's data":      {"member/snap/db", "holds etcd's data"},
		"etcd's log":       {"member/wal/0.wal", "holds etcd's data"},
		"another database": {"base/1", "holds base"},
		"a file":           {"notes.txt", "holds notes.txt"},
	} {
		t.Run(name, func(t *testing.T) {
			o := testOptions(t, shortDir(t))
			path := filepath.Join(o.Config.DataDir, c.file)
			mkdir(t, filepath.Dir(path))
			write(t, path, "")
			d, err := Open(t.Context(), o)
			if err == nil {
				_ = d.Close()
			}
			if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), "cleatd restore") {
				t.Errorf("started with %v, want ErrConfig with %q", err, c.want)
			}
			_, err = Check("", nil, map[string]string{"data-dir": o.Config.DataDir})
			if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("checked with %v, want ErrConfig with %q", err, c.want)
			}
			if entries, err := os.ReadDir(o.Config.DataDir); err != nil || len(entries) != 1 {
				t.Errorf("the directory was changed: %v, %v", entries, err)
			}
		})
	}
}
