// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/settings"
)

// Every problem is one line with its source.
func TestCheck_ListsAllProblems(t *testing.T) {
	dir := t.TempDir()
	path := writeConfig(t, `# a comment
name = ""
"max-txn-ops" = "many"
nmae = "x"

cert-ttl = 3.5
hash-interval = "-1s"
auto-compaction-retention = "1x"
`)
	_, err := Check(path, []string{"CLEATD_BCRYPT_COST=99"}, map[string]string{
		"raft-log": "tape", "data-dir": dir, "auth-token": "jwt,pub-key=/none",
	})
	var faults settings.Problems
	if !errors.As(err, &faults) || !errors.Is(err, ErrConfig) {
		t.Fatalf("%v", err)
	}
	var got []string
	for _, f := range faults {
		got = append(got, strings.ReplaceAll(f.String(), path, "FILE"))
	}
	for _, want := range []string{
		`FILE:2: name: "" must have 1 to 64 characters`,
		`FILE:3: max-txn-ops: "many" is not a whole number`,
		`FILE:4: unknown setting "nmae"; cleatd --help lists all`,
		`FILE:6: cert-ttl: "3.5" is not a duration such as 500ms, 10m or 90d`,
		`FILE:7: hash-interval: -1s is negative`,
		`FILE:8: auto-compaction-retention: "1x" is neither a number of hours nor a duration from 1s to 100 years`,
		`variable CLEATD_BCRYPT_COST: 99 is not between 4 and 31`,
		`flag --raft-log: "tape" is neither wal nor boltdb`,
	} {
		i := slices.Index(got, want)
		if i < 0 {
			t.Errorf("%q is missing", want)
			continue
		}
		got = slices.Delete(got, i, i+1)
	}
	if len(got) != 1 || !strings.HasPrefix(got[0], "auth-token: ") {
		t.Errorf("beside them: %q", got)
	}
}

func TestCheck_FirstStart(t *testing.T) {
	empty, own := t.TempDir(), t.TempDir()
	member := `{"format": 1, "cluster_id": "1", "member_id": "2", "raft_log": "boltdb"}`
	if err := os.WriteFile(filepath.Join(own, "member.json"), []byte(member), 0o600); err != nil {
		t.Fatal(err)
	}
	mkdir(t, filepath.Join(own, "state"))
	t.Setenv("CREDENTIALS_DIRECTORY", "")
	for name, c := range map[string]struct {
		flags map[string]string
		want  string
	}{
		"nothing":                          {flags: map[string]string{"data-dir": empty}},
		"a join without a token":           {flags: map[string]string{"data-dir": empty, "join": "a:1"}},
		"a missing token file":             {flags: map[string]string{"data-dir": empty, "join": "a:1", "token-file": "/none"}, want: "/none"},
		"a missing cluster token":          {flags: map[string]string{"data-dir": empty, "cluster-token-file": "/none"}, want: "/none"},
		"a cluster token of /dev/null":     {flags: map[string]string{"data-dir": empty, "join": "a:1", "cluster-token-file": "/dev/null"}, want: "openssl rand"},
		"a member that has joined already": {flags: map[string]string{"data-dir": own, "raft-log": "boltdb", "join": "a:1", "token-file": "/none"}},
		"a directory with another log":     {flags: map[string]string{"data-dir": own}, want: `was created with raft-log = "boltdb"`},
		"a missing directory":              {flags: map[string]string{"data-dir": filepath.Join(empty, "none")}},
	} {
		_, err := Check("", nil, c.flags)
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

// Check must refuse what the start refuses, with the same reason.
func TestCheck_AgreesWithTheStart(t *testing.T) {
	for name, c := range map[string]struct {
		files []string // below DIR, each with a join token; "blank" has an empty line
		flags string
		want  string // empty: both accept it
	}{
		"the longest cert-ttl":           {flags: "cert-ttl=366d"},
		"a longer cert-ttl":              {flags: "cert-ttl=367d", want: "cert-ttl: 8808h0m0s is more than 366d"},
		"an access log in data-dir":      {flags: "access-log=DIR/data/access.log"},
		"an access log without a folder": {flags: "access-log=DIR/none/access.log", want: "access-log: open DIR/none/access.log: no such file"},
		"a folder as the access log":     {flags: "access-log=DIR", want: "is a directory"},
		"a file as the socket":           {files: []string{"s"}, want: "is not a socket"},
		"a host for no certificate":      {flags: "listen-client=a..b:0", want: "this member's certificate"},
		"data without member.json":       {files: []string{"data/raft/log"}, want: "no member.json"},
		"a corrupt member.json":          {files: []string{"data/member.json"}, want: "member.json is corrupt"},
		"a join token without join":      {files: []string{"token"}, flags: "token-file=DIR/token", want: "needs the setting join"},
		"a credential without join":      {files: []string{"credentials/join-token"}, want: "needs the setting join"},
		"a founder without a token":      {flags: "token-file=DIR/token"},
		"a founder with a blank token":   {files: []string{"blank"}, flags: "token-file=DIR/blank"},
		"a founder with a folder for it": {flags: "token-file=DIR"}, // as Docker mounts a missing file
	} {
		t.Run(name, func(t *testing.T) {
			dir := shortDir(t)
			t.Setenv("CREDENTIALS_DIRECTORY", filepath.Join(dir, "credentials"))
			for _, file := range c.files {
				must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, file)), 0o700))
				text := "cleat1" + strings.Repeat("."+strings.Repeat("A", 43), 2)
				if file == "blank" {
					text = "\n"
				}
				write(t, filepath.Join(dir, file), text)
			}
			flags := map[string]string{}
			for flag := range strings.FieldsSeq("data-dir=DIR/data socket=DIR/s listen-client=127.0.0.1:0 reserve-bytes=0 " + c.flags) {
				name, value, _ := strings.Cut(strings.ReplaceAll(flag, "DIR", dir), "=")
				flags[name] = value
			}
			o := testOptions(t, dir)
			var checked error
			o.Config, checked = Check("", nil, flags)
			d, started := Open(testContext(t), o)
			if started == nil {
				must(t, d.Close())
			}
			for _, err := range []error{checked, started} {
				if (err == nil) != (c.want == "") || err != nil && (!errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), strings.ReplaceAll(c.want, "DIR", dir))) {
					t.Fatalf("check: %v\nstart: %v\nwant %q", checked, started, c.want)
				}
			}
		})
	}
}

func TestCheck_BesideARunningMember(t *testing.T) {
	c := startMember(t, testOptions(t, shortDir(t))).d.process.Config()
	flags := map[string]string{"data-dir": c.DataDir, "socket": c.Socket}
	_, err := Check("", nil, flags)
	must(t, err)
	flags["cluster-token-file"] = "/none"
	if _, err := Check("", nil, flags); err == nil || !strings.Contains(err.Error(), "cluster-token-file: open /none") {
		t.Errorf("a missing cluster token: %v", err)
	}
}

// A fleet may give members and agents one file, and an agent does not use cert-ttl.
func TestCheck_AgentIgnoresTheLimitsOfAMember(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", dir)
	write(t, filepath.Join(dir, "agent-token"), "token")
	_, err := Check("", nil, map[string]string{"data-dir": filepath.Join(dir, "data"), "join": "a:1", "cert-ttl": "730d"})
	must(t, err)
}

func writeConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "cleatd.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestCheck_ReadsTheKeysOfABucket(t *testing.T) {
	credentials := t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", credentials)
	keys := "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret\n"
	if err := os.WriteFile(filepath.Join(credentials, credential.S3), []byte(keys), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := Check("", nil, map[string]string{"data-dir": t.TempDir(), "backup-to": "s3://backups/cleat"})
	if err == nil || !strings.Contains(err.Error(), "one assignment on each line") {
		t.Errorf("got %v, want the mistake in the keys", err)
	}
}
