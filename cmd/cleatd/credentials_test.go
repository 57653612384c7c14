// SPDX-License-Identifier: Apache-2.0

//go:build integration

package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// runOnMachine runs a shell command that sees a directory with these files as /etc and /run. In
// it, cleatd is the program under test.
func runOnMachine(t *testing.T, files map[string]string, command string) string {
	t.Helper()
	if err := exec.Command("unshare", "--mount", "true").Run(); err != nil {
		t.Skipf("only root can replace /etc: %v", err)
	}
	root := t.TempDir()
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	const prepare = `mkdir -p "$1/run"; mount --bind "$1/etc" /etc; mount --bind "$1/run" /run
		: >/run/cleatd; mount --bind "$0" /run/cleatd; PATH=/run:$PATH; `
	cmd := exec.CommandContext(limited(t), "unshare", "--mount", "sh", "-ec", prepare+command, os.Args[0], root)
	cmd.Env = append(os.Environ(), "CLEAT_TEST_MAIN=1", "CREDENTIALS_DIRECTORY=")
	output, _ := cmd.CombinedOutput() // the output has the result
	return string(output)
}

func TestCheck_FindsTheCredentialsOfTheService(t *testing.T) {
	const (
		check   = "cleatd check --config /etc/cleat/cleatd.toml"
		token   = "mD3qvXo0Jb1pRk8wYz5TnH7cLs2eUa9GfVi4hKx6BdE=\n"
		inEtc   = "etc/credstore/cleatd.cluster-token"
		inRun   = "run/credstore/cleatd.cluster-token"
		valid   = "The configuration is valid."
		missing = "has no token"
		jwt     = " --auth-token jwt,sign-method=HS256,priv-key=/run/credentials/cleatd.service/jwt-key"
	)
	for name, c := range map[string]struct {
		files         map[string]string
		command, want string
	}{
		"no token":               {map[string]string{}, check, missing},
		"a cluster token":        {map[string]string{inEtc: token}, check, valid},
		"a token in /run":        {map[string]string{inRun: token}, check, valid},
		"a system credential":    {map[string]string{"run/credentials/@system/cleatd.cluster-token": token}, check, valid},
		"/etc overrides /run":    {map[string]string{inEtc: "short", inRun: token}, check, "/" + inEtc + ": "},
		"an agent's token":       {map[string]string{"etc/credstore/cleatd.agent-token": "token"}, check, valid},
		"a relative path":        {map[string]string{inEtc: token}, "cd /etc/cleat; cleatd check --config cleatd.toml", valid},
		"another settings file":  {map[string]string{inEtc: token, "etc/cleat/b.toml": ""}, check + " --config /etc/cleat/b.toml", missing},
		"credentials of its own": {map[string]string{inEtc: token}, "CREDENTIALS_DIRECTORY=/run " + check, missing},
		"a key for tokens":       {map[string]string{inEtc: token, "etc/credstore/cleatd.jwt-key": token}, check + jwt + " --json", "cleatd.service/jwt-key\""},
		"no key for tokens":      {map[string]string{inEtc: token}, check + jwt, "jwt-key: no such file"},
		"a user other than root": {
			map[string]string{inEtc: token}, "chmod 700 /etc/credstore; setpriv --reuid 65534 " + check, "run the command as root",
		},
	} {
		t.Run(name, func(t *testing.T) {
			c.files["etc/cleat/cleatd.toml"] = ""
			c.files["etc/cleat/conf.d/a.toml"] = "data-dir = '/run/data'\nadvertise = '127.0.0.1'\njoin = '127.0.0.1:2380'\n"
			got := runOnMachine(t, c.files, c.command)
			if !strings.Contains(got, c.want) || c.want != missing && strings.Contains(got, missing) {
				t.Errorf("want %q in\n%s", c.want, got)
			}
		})
	}
}

// With the defaults, the command would change another data directory than the drop-in names.
func TestOffline_DropInsWithoutTheSettingsFileAreAnError(t *testing.T) {
	files := map[string]string{"etc/cleat/conf.d/a.toml": "data-dir = '/run/data'"}
	const want = "/etc/cleat/cleatd.toml: no such file"
	if got := runOnMachine(t, files, "STATE_DIRECTORY=/run/default cleatd recover"); !strings.Contains(got, want) {
		t.Errorf("want %q in\n%s", want, got)
	}
}
