// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// doctor returns the faults that cleatctl doctor reports, and the names of its
// checks.
func (m member) doctor(t *testing.T) (faults []string, checks map[string]bool) {
	t.Helper()
	stdout, stderr, _ := m.ctl(t, "doctor --json")
	var response struct {
		Findings []struct{ Check, Grade, What, Mend string }
	}
	if err := json.Unmarshal([]byte(stdout), &response); err != nil {
		t.Fatalf("%v: %q, %q", err, stdout, stderr)
	}
	checks = map[string]bool{}
	for _, f := range response.Findings {
		if f.Grade == "fault" {
			faults = append(faults, f.Check+": "+f.What+": "+f.Mend)
		}
		if f.Grade != "skipped" {
			checks[f.Check] = true
		}
	}
	return faults, checks
}

// dataDir returns the data directory that cleatctl status names.
func (m member) dataDir(t *testing.T) string {
	t.Helper()
	stdout, _, _ := m.ctl(t, "status --json")
	var status struct {
		Process struct {
			Pid     string // 64-bit numbers are strings in JSON
			DataDir string
		}
	}
	if err := json.Unmarshal([]byte(stdout), &status); err != nil {
		t.Fatalf("%v: %q", err, stdout)
	}
	if got, want := status.Process.Pid, fmt.Sprint(m.PID()); got != want {
		t.Errorf("status has the process ID %s, want %s", got, want)
	}
	return status.Process.DataDir
}

func TestStatusAndDoctor_FindFaults(t *testing.T) {
	t.Parallel()
	one := startCleatd(t, joinable...)
	two := startJoined(t, one, "--name=two")
	testprocess.Eventually(t, "both members are healthy", func() error {
		status, stderr, ok := one.ctl(t, "status")
		if !ok || strings.Count(status, "  voter ")+strings.Count(status, "  leader ") != 2 || !strings.Contains(status, "with 1 of the 2 down it has no quorum") {
			return fmt.Errorf("%s%s", status, stderr)
		}
		return nil
	})
	faults, checks := two.doctor(t)
	if len(faults) > 0 {
		t.Errorf("faults of a healthy member: %q", faults)
	}
	for _, check := range []string{"configuration", "directory", "disk", "memory", "files", "certificates", "ports", "version"} {
		if !checks[check] {
			t.Errorf("no check of %s", check)
		}
	}
	dir := two.dataDir(t)
	key := filepath.Join(dir, "pki", "cluster.key")
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(key, 0o644)); err != nil {
		t.Fatal(err)
	}
	faults, _ = two.doctor(t)
	if all := strings.Join(faults, "\n"); len(faults) != 2 || !strings.Contains(all, "chmod 0700 "+dir) || !strings.Contains(all, "chmod 0600 "+key) {
		t.Errorf("faults with open permissions: %q", faults)
	}

	two.Stop()
	testprocess.Eventually(t, "the other member is reported as down", func() error {
		status, stderr, ok := one.ctl(t, "status")
		if ok || !strings.Contains(status, "the cluster has no leader") || !strings.Contains(status, " is unreachable from this member (") || stderr == "" {
			return fmt.Errorf("%s%s", status, stderr)
		}
		return nil
	})
	faults, _ = two.doctor(t)
	if len(faults) == 0 || !strings.HasPrefix(faults[0], "member: the member does not respond") {
		t.Errorf("faults of a stopped member: %q", faults)
	}
}
