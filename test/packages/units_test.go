// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"context"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

const unitsDir = "../../packaging/systemd"

// TestUnits_PassSystemdAnalyze wants no output, because systemd-analyze exits
// with 0 even for unknown settings.
func TestUnits_PassSystemdAnalyze(t *testing.T) {
	needProgram(t, "systemd-analyze", "systemd")
	verifyUnits(t, "system", "cleatd.service", "cleatd.socket", "cleatd-net.socket", "cleatctl-render.service", "cleatctl-follow.service")
	verifyUnits(t, "system", "cleatctl-reboot.service", "cleatctl-reboot.timer")
	verifyUnits(t, "user", "cleatctl-renew.service", "cleatctl-renew.timer")
}

// verifyUnits checks units of the "system" or the "user" manager.
func verifyUnits(t *testing.T, manager string, names ...string) {
	t.Helper()
	root := unpackedDeb(t)
	dir := t.TempDir()
	t.Setenv("XDG_RUNTIME_DIR", dir) // systemd-analyze --user needs it
	var paths []string
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(root, "usr/lib/systemd", manager, name))
		if err != nil {
			t.Fatal(err)
		}
		// The programs are unpacked and not installed.
		shown := strings.ReplaceAll(string(text), "/usr/bin/cleat", filepath.Join(root, "usr/bin/cleat"))
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(shown), 0o600); err != nil {
			t.Fatal(err)
		}
		paths = append(paths, path)
	}
	stdout, stderr := runCommand(t, "systemd-analyze", append([]string{"verify", "--man=no", "--" + manager}, paths...)...)
	if stdout+stderr != "" {
		t.Errorf("systemd-analyze verify printed\n%s%s", stdout, stderr)
	}
}

// The packages depend only on systemd and a shell.
func TestUnits_RunOnlyProgramsThatThePackagesEnsure(t *testing.T) {
	units, err := filepath.Glob(unitsDir + "/*.service")
	if err != nil || len(units) == 0 {
		t.Fatalf("units: %q, %v", units, err)
	}
	ensured := regexp.MustCompile(`^(/bin/sh|(/usr/bin/)?(cleatd|cleatctl|systemctl))$`)
	for _, unit := range units {
		text, err := os.ReadFile(unit)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?m)^Exec\w+=[-+!@:]*(\S+)`).FindAllStringSubmatch(string(text), -1) {
			if !ensured.MatchString(m[1]) {
				t.Errorf("%s runs %s", filepath.Base(unit), m[1])
			}
		}
	}
}

// TestUnits_ServiceIsSandboxed limits the exposure level, which ranges from 0
// (safe) to 10.
func TestUnits_ServiceIsSandboxed(t *testing.T) {
	needProgram(t, "systemd-analyze", "systemd")
	for unit, tenths := range map[string]string{"cleatd.service": "15", "cleatctl-follow.service": "17"} {
		stdout, stderr := runCommand(t, "systemd-analyze", "security", "--offline=true", "--threshold="+tenths, "--no-pager", filepath.Join(unitsDir, unit))
		if stderr != "" || !strings.Contains(stdout, "Overall exposure level for "+unit+": 1.") {
			t.Errorf("systemd-analyze security printed\n%s%s", stdout, stderr)
		}
	}
}

// TestAppArmor_ParsesTheProfile compiles the profile. It does not load it,
// which needs a kernel with AppArmor.
func TestAppArmor_ParsesTheProfile(t *testing.T) {
	needProgram(t, "apparmor_parser", "apparmor")
	profile := filepath.Join(unpackedDeb(t), "etc/apparmor.d/usr.bin.cleatd")
	stdout, stderr := runCommand(t, "apparmor_parser", "--skip-kernel-load", "--skip-cache", "--skip-read-cache", profile)
	for line := range strings.Lines(stdout + stderr) {
		if !strings.Contains(line, "Kernel needs AppArmor") { // this host's kernel may have no AppArmor
			t.Errorf("apparmor_parser printed %s", line)
		}
	}
}

// TestAppArmor_AllowsWhatTheMemberReads traces a member. The abstractions cover
// the rest of /etc and /usr.
func TestAppArmor_AllowsWhatTheMemberReads(t *testing.T) {
	needProgram(t, "strace", "strace")
	root, dir := unpackedDeb(t), t.TempDir()
	profile, err := os.ReadFile(filepath.Join(root, "etc/apparmor.d/usr.bin.cleatd"))
	if err != nil {
		t.Fatal(err)
	}
	glob := strings.NewReplacer("@{PROC}", "/proc", "@{sys}", "/sys", "@{pid}", `(self|\d+)`, "**", ".*", ".", `\.`, "{", "(", ",", "|", "}", ")")
	var rules []string
	for _, m := range regexp.MustCompile(`(?m)^  (\S+?)/? r,$`).FindAllStringSubmatch(string(profile), -1) { // none with "owner"
		rules = append(rules, glob.Replace(m[1]))
	}
	allowed := regexp.MustCompile("^(" + strings.Join(rules, "|") + ")$")

	trace, socket := filepath.Join(dir, "trace"), filepath.Join(dir, "s")
	// With -D, the process that the test starts and kills is cleatd itself.
	member := exec.CommandContext(t.Context(), "strace", "-D", "-f", "-e", "trace=openat", "-o", trace, filepath.Join(root, "usr/bin/cleatd"),
		"--init-if-empty", "--data-dir", filepath.Join(dir, "data"), "--socket", socket, "--listen-client", "127.0.0.1:0", "--reserve-bytes", "0")
	if err := member.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = member.Wait() }) // it was killed
	client := http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", socket) }}}
	testprocess.Eventually(t, "the metrics", func() error {
		response, err := client.Get("http://localhost/metrics")
		if err != nil {
			return err
		}
		return response.Body.Close()
	})
	text, err := os.ReadFile(trace)
	if err != nil || !strings.Contains(string(text), "/limits") {
		t.Fatalf("the trace lacks the files of the metrics: %v\n%s", err, text)
	}
	for _, m := range regexp.MustCompile(`"(/(proc/|sys/|etc/machine-id)[^"]*)"`).FindAllStringSubmatch(string(text), -1) {
		if !allowed.MatchString(m[1]) {
			t.Errorf("the profile does not allow %s", m[1])
		}
	}
}

// Older versions would ignore a join token in /etc/credstore.
func TestPackages_RequireSystemd252(t *testing.T) {
	needProgram(t, "dpkg-deb", "dpkg")
	needProgram(t, "rpm", "rpm")
	deb, _ := runCommand(t, "dpkg-deb", "-f", packagePath(t, "deb"), "Depends")
	rpm, _ := runCommand(t, "rpm", "-qp", "--requires", packagePath(t, "rpm"))
	if !strings.Contains(deb, "systemd (>= 252)") || !strings.Contains(rpm, "systemd >= 252\n") {
		t.Errorf("the deb depends on %sthe rpm requires\n%s", deb, rpm)
	}
}
