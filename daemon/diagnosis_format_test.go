// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/admin"
)

// wantTooOld checks the error of a member that is older than its data. It must
// not advise to give the data up.
func wantTooOld(t *testing.T, o Options, err error) {
	t.Helper()
	if !errors.Is(err, ErrConfig) {
		t.Fatalf("systemd would try again and again: %v", err)
	}
	text := err.Error()
	for _, want := range []string{o.Config.DataDir, "install a newer cleatd"} {
		if !strings.Contains(text, want) {
			t.Errorf("%q does not say %q", text, want)
		}
	}
	for _, wrong := range []string{"damage", "move", "empty", "join again", "\n"} {
		if strings.Contains(text, wrong) {
			t.Errorf("%q says %q", text, wrong)
		}
	}
}

func openFails(t *testing.T, o Options) error {
	t.Helper()
	d, err := Open(t.Context(), o)
	if err == nil {
		_ = d.Close()
		t.Fatal("the member started")
	}
	return err
}

// Each case makes a file as a later version could write it.
func TestNewerData_IsNotCalledCorrupt(t *testing.T) {
	made := filledMember(t, "wal")
	for name, change := range map[string]func(t *testing.T, dir string) error{
		"member.json": func(_ *testing.T, dir string) error {
			file := filepath.Join(dir, "member.json")
			text, err := os.ReadFile(file)
			return errors.Join(err, os.WriteFile(file, bytes.Replace(text, []byte(`"format": 1`), []byte(`"format": 2, "later": {}`), 1), 0o600))
		},
		"the store": func(t *testing.T, dir string) error {
			marker := onlyMatch(t, dir, "state/marker.format-version.*")
			return os.Rename(marker, fmt.Sprintf("%s.%03d", strings.TrimSuffix(marker, filepath.Ext(marker)), pebble.FormatNewest+1))
		},
		"the snapshot": func(t *testing.T, dir string) error {
			file := onlyMatch(t, dir, "raft/labels/*.label")
			data, err := os.ReadFile(file)
			if err != nil {
				return err
			}
			data[0]++
			body := data[:len(data)-4]
			return os.WriteFile(file, binary.LittleEndian.AppendUint32(body, crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli))), 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := copyDataDir(t, made)
			if err := change(t, o.Config.DataDir); err != nil {
				t.Fatal(err)
			}
			wantTooOld(t, o, openFails(t, o))
		})
	}
}

// After a crash the log may know the cluster's format before the state does.
func TestNewerData_InTheLogOnly(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.newestFormat = newerFormat
	m := startMember(t, o)
	m.awaitStatus(func(*admin.StatusResponse) error {
		if format := m.member().storage.machine.Format(); format != newerFormat {
			return fmt.Errorf("format %d", format)
		}
		return nil
	})
	old := copyOptions(t, o) // as a crash would leave it
	wantTooOld(t, old, openFails(t, old))
}
