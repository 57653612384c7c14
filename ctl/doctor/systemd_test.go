// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestSystemd_ChecksTheUnits(t *testing.T) {
	p := &examination{Socket: "/run/cleat/cleat.sock", Timeout: time.Minute, root: t.TempDir()}
	p.systemd(t.Context())
	p.expect(t, "no systemd", "skipped systemd: this machine does not run systemd")
	writeFile(t, filepath.Join(p.root, "run/systemd/system/x"), "", 0o600)
	programs := t.TempDir()
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	const good = "Type=notify\nWatchdogUSec=1min\nMainPID=7\nId=cleatd.service\nLoadState=loaded\nActiveState=active\nUnitFileState=enabled\n\n" +
		"Listen=/run/cleat/cleat.sock (Stream)\nId=cleatd.socket\nLoadState=loaded\nActiveState=active\nUnitFileState=enabled\n"
	for name, c := range map[string]struct {
		change []string
		want   []string
	}{
		"no problems": {nil, []string{"ok systemd: cleatd.service and cleatd.socket are enabled"}},
		"no units": {[]string{"LoadState=loaded", "LoadState=not-found"},
			[]string{"the unit cleatd.service is not installed", "the unit cleatd.socket is not installed"}},
		"not enabled": {[]string{"UnitFileState=enabled", "UnitFileState=disabled"},
			[]string{"cleatd.service is disabled, so the member does not start at boot: systemctl enable", "cleatd.socket is disabled"}},
		"failed": {[]string{"ActiveState=active\nUnitFileState=enabled\n\n", "ActiveState=failed\nUnitFileState=enabled\n\n"}, []string{"fault systemd: cleatd.service has failed: it gave no reason"}},
		"failed with a reason": {[]string{"ActiveState=active\nUnitFileState=enabled\n\n", "ActiveState=failed\nUnitFileState=enabled\nStatusText=member 7 = gone\n\n"},
			[]string{"fault systemd: cleatd.service has failed: member 7 = gone: correct"}},
		"too many starts": {[]string{"MainPID=7", "Result=start-limit-hit\nExecMainStatus=0\nStatusText=stopping"},
			[]string{"fault systemd: cleatd.service was started too often"}},
		"too many failed starts": {[]string{"ActiveState=active\nUnitFileState=enabled\n\n",
			"ActiveState=failed\nUnitFileState=enabled\nResult=start-limit-hit\nExecMainStatus=2\nStatusText=removed\n\n"},
			[]string{"fault systemd: cleatd.service has failed: removed"}},
		"a credential fails": {[]string{"ActiveState=active\nUnitFileState=enabled\n\n", "ActiveState=activating\nUnitFileState=enabled\nExecMainStatus=243\n\n"},
			[]string{"fault systemd: cleatd.service has failed with status 243, because systemd cannot load or decrypt"}},
		"type simple":    {[]string{"Type=notify", "Type=simple", "WatchdogUSec=1min", "WatchdogUSec=0"}, []string{"has type simple", "has no watchdog"}},
		"another socket": {[]string{"/run/cleat/cleat.sock", "/run/other.sock"}, []string{"listens on /run/other.sock (Stream) instead of /run/cleat/cleat.sock"}},
	} {
		writeFile(t, filepath.Join(programs, "systemctl"), "#!/bin/sh\ncat <<'END'\n"+strings.NewReplacer(c.change...).Replace(good)+"END\n", 0o700)
		p.systemd(t.Context())
		p.expect(t, name, c.want...)
	}
	writeFile(t, filepath.Join(programs, "systemctl"), "#!/bin/sh\nexit 3\n", 0o700)
	p.systemd(t.Context())
	p.expect(t, "one that does not tell", "skipped systemd: systemctl show: exit status 3")
}
