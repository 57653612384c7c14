// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/admin"
)

// examineSettings runs the check with a program in place of cleatd.
func examineSettings(t *testing.T, script string) *examination {
	t.Helper()
	cleatd := filepath.Join(t.TempDir(), "cleatd")
	writeFile(t, cleatd, "#!/bin/sh\n"+script+"\n", 0o755)
	p := &examination{Cleatd: cleatd, ConfigFile: "/none"}
	p.configuration(t.Context())
	return p
}

func TestConfiguration_ReportsWhatCleatdCheckPrints(t *testing.T) {
	p := examineSettings(t, `echo "cleatd: warning: variable ETCD_NAME is ignored; set name" >&2; echo '{"data-dir": "/d"}'`)
	p.expect(t, "valid with a warning",
		"warning configuration: variable ETCD_NAME is ignored: set name", "ok configuration: the settings are valid")
	p = examineSettings(t, `echo "cleatd: warning: x; y" >&2; echo "cleatd: a: b" >&2; echo "cleatd: configuration: c: d" >&2; exit 2`)
	p.expect(t, "invalid", "warning configuration: x: y", "cleatd rejects its settings (/none): a: b (and 1 more, which cleatd check --config /none lists)"+
		": fix that, then verify it with cleatd check --config /none")
	p = examineSettings(t, `exit 2`)
	p.expect(t, "without a reason", "cleatd rejects its settings (/none): exit status 2")
}

func TestConfiguration_OmitsWhatTheMemberReportsItself(t *testing.T) {
	p := &examination{Status: &admin.StatusResponse{Notices: []*admin.Notice{{What: "known"}}}}
	p.configurationWarnings("cleatd: warning: known; x\ncleatd: warning: new; y\n", "")
	if len(p.Findings) != 1 || p.Findings[0].What != "new" {
		t.Errorf("%v, want only the new warning", p.Findings)
	}
}

func TestConfiguration_ReportsDropInsThatOthersCanChange(t *testing.T) {
	dir := t.TempDir()
	for name, mode := range map[string]os.FileMode{
		"cleatd.toml": 0o644, "conf.d/a.toml": 0o644, "conf.d/b.toml": 0o664, "conf.d/b.toml~": 0o666, "conf.d/.b.toml": 0o666,
	} {
		writeFile(t, filepath.Join(dir, name), "", mode)
	}
	if err := errors.Join(os.Chmod(dir+"/conf.d", 0o777), os.Symlink(os.DevNull, dir+"/conf.d/c.toml")); err != nil {
		t.Fatal(err)
	}
	p := new(examination)
	p.configFileModes(dir + "/cleatd.toml")
	p.expect(t, "drop-ins", "change "+dir+"/conf.d (mode 0777)", "change "+dir+"/conf.d/b.toml (mode 0664)")
}

func TestConfigFile_FlagOverridesVariable(t *testing.T) {
	environ := []string{"HOME=/root", "CLEATD_CONFIG=/variable"}
	for want, args := range map[string][]string{"/separate": {"--config", "/separate"}, "/attached": {"--config=/attached"}, "/variable": {"--name", "a"}} {
		if got := configFile(args, environ); got != want {
			t.Errorf("%q: %q, want %q", args, got, want)
		}
	}
}

func TestConfigFile_IsTheLastOneAsInCleatd(t *testing.T) {
	if got := configFile([]string{"--config", "/a", "--name=n", "--config=/b"}, nil); got != "/b" {
		t.Errorf("%q, want /b", got)
	}
}
