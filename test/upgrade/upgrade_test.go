// SPDX-License-Identifier: Apache-2.0

//go:build integration

package upgrade

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// archives are those of all formats and both kinds of raft log.
func archives(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob("testdata/*/*.tar.gz")
	if err != nil || len(found) < 2 {
		t.Fatalf("%q, %v", found, err)
	}
	return found
}

func recordsOf(t *testing.T, archive string) []record {
	return readRecords(t, strings.TrimSuffix(archive, ".tar.gz")+".txt")
}

func TestDataDirectory_IsServedAndWrittenTo(t *testing.T) {
	for _, archive := range archives(t) {
		t.Run(archive, func(t *testing.T) {
			t.Parallel()
			h, records := newHost(t, archive), recordsOf(t, archive)
			stop := h.start(t)
			h.compare(t, records)
			h.write(t)
			stop()
			h.start(t)
			h.compare(t, records, "-w json alarm", "-w json auth")
			h.reread(t)
			h.checkLimits(t, archive)
		})
	}
}

// write changes something of each kind.
func (h *host) write(t *testing.T) {
	t.Helper()
	if _, err := h.ctl("put", "new", "value"); err == nil || !strings.Contains(err.Error(), "space") {
		t.Errorf("a put while the alarm of the earlier version is raised: %v", err)
	}
	h.must(t, "alarm", "disarm")
	lease := strings.Fields(h.must(t, "lease", "grant", "600"))[1]
	h.must(t, "put", "new", "value", "--lease="+lease)
	h.must(t, "user", "add", "eve:secret")
	h.must(t, "user", "grant-role", "eve", "writer")
	h.must(t, "cert", "issue", "eve", "--out="+filepath.Join(h.dir, "eve"))
}

func (h *host) reread(t *testing.T) {
	t.Helper()
	if got := h.must(t, "get", "new"); got != "new\nvalue\n" {
		t.Errorf("after a restart the new key is %q", got)
	}
	// Passwords of both versions are good.
	for _, user := range []string{"alice", "eve"} {
		if got, err := h.ctl("--user="+user+":secret", "get", "k0"); err != nil || !strings.HasPrefix(got, "k0\n") {
			t.Errorf("as %s: %q, %v", user, got, err)
		}
		if _, err := h.ctl("--user="+user+":other", "get", "k0"); err == nil {
			t.Errorf("%s gets in with a wrong password", user)
		}
	}
	if certificates := h.must(t, "--json", "cert", "list"); !strings.Contains(certificates, `"eve"`) {
		t.Errorf("the new certificate is missing: %s", certificates)
	}
}

// checkLimits checks the limits and the owners of leases, in the formats that have them. It
// revokes those leases.
func (h *host) checkLimits(t *testing.T, archive string) {
	t.Helper()
	file := filepath.Join(filepath.Dir(archive), "access.yaml")
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return
	}
	h.must(t, "access", "diff", "--exit-code", "--prune=false", file)
	if got := h.must(t, "access", "export"); !strings.Contains(got, "in-table/") {
		t.Errorf("the quota from before raft's snapshot is missing:\n%s", got)
	}
	for owner, want := range map[string]string{"alice": `"leases":2,`, "gone": `"leases":0,`} {
		if got := h.must(t, "--json", "lease", "revoke", "--owner", owner, "--yes"); !strings.Contains(got, want) {
			t.Errorf("revoking the leases of %s: %s, want %s", owner, got, want)
		}
	}
}

// The restored member has the keys, leases, users and, by the exported key, the
// CA of the one that was backed up.
func TestBackup_IsRestored(t *testing.T) {
	for _, archive := range archives(t) {
		t.Run(archive, func(t *testing.T) {
			t.Parallel()
			h := newHost(t, archive)
			if err := os.RemoveAll(filepath.Join(h.dir, "data")); err != nil {
				t.Fatal(err)
			}
			out, err := h.run("cleatd", "restore", filepath.Join(h.dir, "backup.db"), "--bump-revision=0",
				"--name=one", "--data-dir="+filepath.Join(h.dir, "data"),
				"--raft-log="+h.log, "--cluster-key="+filepath.Join(h.dir, "cluster-key.age"),
				"--passphrase-file="+filepath.Join(filepath.Dir(archive), "passphrase.txt"))
			if err != nil {
				t.Fatalf("restore: %v %s", err, out)
			}
			h.start(t)
			h.compare(t, recordsOf(t, archive), "-w json alarm", "-w json member", "--json")
			h.checkLimits(t, archive)
		})
	}
}

// renamedSettings takes the changelog's upgrade step for the settings that were renamed.
var renamedSettings = strings.NewReplacer("audit-log", "access-log")

// withRenamedSettings returns the path of a copy of a settings file that has the current names.
func withRenamedSettings(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "cleatd.toml")
	if err := os.WriteFile(path, []byte(renamedSettings.Replace(string(text))), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestSettings_MeanTheSame(t *testing.T) {
	files, err := filepath.Glob("testdata/*/cleatd.toml")
	if err != nil || len(files) == 0 {
		t.Fatalf("%q, %v", files, err)
	}
	for _, file := range files {
		want, got := map[string]string{}, map[string]string{}
		text, err := os.ReadFile(filepath.Join(filepath.Dir(file), "settings.json"))
		if err == nil {
			err = json.Unmarshal([]byte(renamedSettings.Replace(string(text))), &want)
		}
		if err != nil {
			t.Fatal(err)
		}
		config := "--config=" + withRenamedSettings(t, file)
		out, err := new(host).run("cleatd", "check", config, "--join=", "--json") // a token is read only to join
		if err == nil {
			err = json.Unmarshal([]byte(out), &got)
		}
		maps.DeleteFunc(got, func(name, _ string) bool { _, old := want[name]; return !old })
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("%s: %v\n%v, want\n%v", file, err, got, want)
		}
	}
}

// A client goes on with its context or its certificate, and another logs in with a
// token, for as long as those are good: cleatctl has no clock that can be moved. No
// test is skipped then, since none may be where everything is installed. A revoked
// certificate stays revoked.
func TestClient_IsLetIn(t *testing.T) {
	for _, archive := range archives(t) {
		t.Run(archive, func(t *testing.T) {
			t.Parallel()
			h := newHost(t, archive)
			h.start(t)
			var status struct{ Doors struct{ Client, CA string } }
			out, _ := h.ctl("status", "--json") // it fails because of the raised alarm
			if err := json.Unmarshal([]byte(out), &status); err != nil {
				t.Fatal(err)
			}
			if time.Since(h.written) > 365*24*time.Hour {
				return // the client's certificate has expired, as it should
			}
			got, err := h.run("cleatctl", "--context=released", "--endpoints="+status.Doors.Client, "get", "k0")
			if err != nil || got != "k0\nlate value 8\n" {
				t.Errorf("with the context: %q, %v", got, err)
			}
			if got, err := h.getAs("alice", status.Doors.Client); err != nil || got != "k0\nlate value 8\n" {
				t.Errorf("with a certificate: %q, %v", got, err)
			}
			if got, err := h.getAs("bob", status.Doors.Client); err == nil {
				t.Errorf("with a revoked certificate: %q", got)
			}
			if time.Since(h.written) > 29*24*time.Hour {
				return // so has the token
			}
			var made struct{ Token string }
			text, err := os.ReadFile(filepath.Join(h.dir, "carol.json"))
			if err == nil {
				err = json.Unmarshal(text, &made)
			}
			if err != nil {
				t.Fatal(err)
			}
			if _, err := h.run("cleatctl", "login", status.Doors.CA, "--context=carol", "--token="+made.Token); err != nil {
				t.Errorf("login: %v", err)
			}
		})
	}
}

// getAs reads a key with a client's certificate.
func (h *host) getAs(name, endpoint string) (string, error) {
	dir := filepath.Join(h.dir, name)
	return h.run("cleatctl", "--endpoints="+endpoint, "--cacert="+filepath.Join(dir, "ca.crt"), "--cert="+filepath.Join(dir, name+".crt"),
		"--key="+filepath.Join(dir, name+".key"), "--command-timeout=10s", "get", "k0")
}
