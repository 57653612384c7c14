// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"debug/elf"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// expectedFiles is the files in both packages, without the manual pages, with
// their modes.
var expectedFiles = map[string]string{
	"/usr/bin/cleatd":                                    "-rwxr-xr-x",
	"/usr/bin/cleatctl":                                  "-rwxr-xr-x",
	"/etc/cleat/cleatd.toml":                             "-rw-r--r--",
	"/etc/cleat/conf.d":                                  "drwxr-xr-x",
	"/etc/logrotate.d/cleat":                             "-rw-r--r--",
	"/usr/lib/systemd/system/cleatd.service":             "-rw-r--r--",
	"/usr/lib/systemd/system/cleatd.socket":              "-rw-r--r--",
	"/usr/lib/systemd/system/cleatd-net.socket":          "-rw-r--r--",
	"/usr/lib/systemd/system/cleatctl-render.service":    "-rw-r--r--",
	"/usr/lib/systemd/system/cleatctl-follow.service":    "-rw-r--r--",
	"/usr/lib/systemd/system/cleatctl-reboot.service":    "-rw-r--r--",
	"/usr/lib/systemd/system/cleatctl-reboot.timer":      "-rw-r--r--",
	"/usr/lib/systemd/user/cleatctl-renew.service":       "-rw-r--r--",
	"/usr/lib/systemd/user/cleatctl-renew.timer":         "-rw-r--r--",
	"/usr/lib/systemd/system-preset/50-cleat.preset":     "-rw-r--r--",
	"/usr/lib/sysusers.d/cleat.conf":                     "-rw-r--r--",
	"/usr/lib/tmpfiles.d/cleat.conf":                     "-rw-r--r--",
	"/usr/share/cleat/grafana/cleat.json":                "-rw-r--r--",
	"/usr/share/cleat/prometheus/cleat.rules.yml":        "-rw-r--r--",
	"/usr/share/cleat/replace-etcd":                      "-rwxr-xr-x",
	"/usr/share/bash-completion/completions/cleatctl":    "-rw-r--r--",
	"/usr/share/bash-completion/completions/cleatd":      "-rw-r--r--",
	"/usr/share/fish/vendor_completions.d/cleatctl.fish": "-rw-r--r--",
	"/usr/share/doc/cleat/README.md":                     "-rw-r--r--",
	"/usr/share/doc/cleat/DESIGN.md":                     "-rw-r--r--",
	"/usr/share/doc/cleat/SECURITY.md":                   "-rw-r--r--",
	"/usr/share/doc/cleat/CONTRIBUTING.md":               "-rw-r--r--",
	"/usr/share/doc/cleat/docs/operate/backup.md":        "-rw-r--r--",
	"/usr/share/doc/cleat/changelog.gz":                  "-rw-r--r--",
	"/usr/share/man/man1/cleatctl.1.gz":                  "-rw-r--r--",
	"/usr/share/man/man1/cleatctl-put.1.gz":              "-rw-r--r--",
	"/usr/share/man/man1/cleatctl-member-add.1.gz":       "-rw-r--r--",
	"/usr/share/man/man5/cleatd.toml.5.gz":               "-rw-r--r--",
	"/usr/share/man/man8/cleatd.8.gz":                    "-rw-r--r--",
	"/usr/share/man/man8/cleatd-join.8.gz":               "-rw-r--r--",
	"/usr/share/man/man8/cleatd-recover.8.gz":            "-rw-r--r--",
	"/usr/share/man/man8/cleatd-restore.8.gz":            "-rw-r--r--",
	"/usr/share/man/man8/cleatd-salvage.8.gz":            "-rw-r--r--",
}

// expectedOnlyIn is the files in one kind of package, by its distribution's paths.
var expectedOnlyIn = map[string][]string{
	"deb": {
		"/usr/share/zsh/vendor-completions/_cleatctl", "/usr/share/doc/cleat/copyright", "/usr/share/doc/cleat/changelog.Debian.gz",
		"/usr/share/doc/cleat/third-party.txt.gz", "/etc/apparmor.d/usr.bin.cleatd",
	},
	"rpm": {
		"/usr/share/zsh/site-functions/_cleatctl", "/usr/share/licenses/cleat/LICENSE", "/usr/share/licenses/cleat/third-party.txt.gz",
	},
}

// fileEntry is the mode and the owner of a packaged file.
type fileEntry struct{ mode, owner string }

func parseFileList(list string, line *regexp.Regexp) map[string]fileEntry {
	found := map[string]fileEntry{}
	for _, m := range line.FindAllStringSubmatch(list, -1) {
		found[strings.TrimPrefix(m[3], ".")] = fileEntry{m[1], m[2]}
	}
	return found
}

func TestPackages_HoldTheirFiles(t *testing.T) {
	for kind, list := range map[string]func(t *testing.T) map[string]fileEntry{"deb": listDeb, "rpm": listRPM} {
		t.Run(kind, func(t *testing.T) {
			found := list(t)
			expected := maps.Clone(expectedFiles)
			for _, path := range expectedOnlyIn[kind] {
				expected[path] = "-rw-r--r--"
			}
			for path, mode := range expected {
				if found[path].mode != mode {
					t.Errorf("%s has mode %q, want %q", path, found[path].mode, mode)
				}
			}
			for path, e := range found {
				if e.owner != "root/root" && e.owner != "0/0" {
					t.Errorf("%s belongs to %s, want root", path, e.owner)
				}
				page := strings.HasPrefix(path, "/usr/share/man/man") || strings.HasPrefix(path, "/usr/share/doc/cleat/docs/") || strings.HasPrefix(path, "/usr/share/lintian/")
				if expected[path] == "" && !page && !strings.HasPrefix(e.mode, "d") {
					t.Errorf("unexpected file %s", path)
				}
			}
		})
	}
}

func listDeb(t *testing.T) map[string]fileEntry {
	needProgram(t, "dpkg-deb", "dpkg")
	list, _ := runCommand(t, "dpkg-deb", "-c", packagePath(t, "deb"))
	return parseFileList(list, regexp.MustCompile(`(?m)^(\S+) (\S+) +\d+ \S+ \S+ (\S+?)/?$`))
}

func listRPM(t *testing.T) map[string]fileEntry {
	needProgram(t, "rpm", "rpm")
	list, _ := runCommand(t, "rpm", "-qp", "--qf", "[%{FILEMODES:perms} %{FILEUSERNAME}/%{FILEGROUPNAME} %{FILENAMES}\n]", packagePath(t, "rpm"))
	return parseFileList(list, regexp.MustCompile(`(?m)^(\S+) (\S+) (\S+)$`))
}

// TestPackages_SettingsAreAConfigurationFile shows that an upgrade keeps an
// administrator's changes.
func TestPackages_SettingsAreAConfigurationFile(t *testing.T) {
	needProgram(t, "dpkg-deb", "dpkg")
	list, _ := runCommand(t, "dpkg-deb", "-I", packagePath(t, "deb"), "conffiles")
	if got := strings.Fields(list); !slices.Equal(got, []string{"/etc/apparmor.d/usr.bin.cleatd", "/etc/cleat/cleatd.toml", "/etc/logrotate.d/cleat"}) {
		t.Errorf("conffiles: %q", got)
	}
	needProgram(t, "rpm", "rpm")
	list, _ = runCommand(t, "rpm", "-qp", "--qf", "[%{FILEFLAGS:fflags} %{FILENAMES}\n]", packagePath(t, "rpm"))
	if !regexp.MustCompile(`(?m)^cn /etc/cleat/cleatd.toml$`).MatchString(list) {
		t.Errorf("no %%config(noreplace) in\n%s", list)
	}
}

func TestPrograms_AreStaticAndVersioned(t *testing.T) {
	root := unpackedDeb(t)
	version, _ := runCommand(t, "dpkg-deb", "-f", packagePath(t, "deb"), "Version")
	version = strings.TrimSuffix(strings.TrimSpace(version), "-1")
	for name, want := range map[string]string{
		"cleatd":   `^cleatd version ` + regexp.QuoteMeta(version) + ` \(commit [0-9a-f]{12}(\.dirty)?, go1\.\d+`,
		"cleatctl": `^cleatctl version ` + regexp.QuoteMeta(version) + ` \(commit [0-9a-f]{12}(\.dirty)?, go1\.\d+`,
	} {
		path := filepath.Join(root, "usr/bin", name)
		f, err := elf.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		if libraries, _ := f.ImportedLibraries(); len(libraries) > 0 || f.Section(".symtab") != nil || f.Section(".debug_info") != nil {
			t.Errorf("%s: needs the libraries %q or is not stripped", name, libraries)
		}
		_ = f.Close()
		if got, _ := runCommand(t, path, "--version"); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s --version printed %q, want %s", name, got, want)
		}
	}
}

// TestPackages_HoldThirdPartyLicences looks for the licence of every module in
// the program.
func TestPackages_HoldThirdPartyLicences(t *testing.T) {
	root := unpackedDeb(t)
	text := gunzip(t, filepath.Join(root, "usr/share/doc/cleat/third-party.txt.gz"))
	modules, _ := runCommand(t, "go", "version", "-m", filepath.Join(root, "usr/bin/cleatd"))
	count := 0
	for _, m := range regexp.MustCompile(`(?m)^\tdep\t(\S+)\t(\S+)`).FindAllStringSubmatch(modules, -1) {
		count++
		_, after, found := strings.Cut(text, "\n===== "+m[1]+" "+m[2]+"\n")
		licence, _, _ := strings.Cut(after, "\n===== ")
		if !found || len(licence) < 200 {
			t.Errorf("no licence text for %s %s", m[1], m[2])
		}
	}
	for _, embedded := range []string{"Kubernetes API schema", "uPlot", "CodeMirror and yaml"} {
		if _, licence, _ := strings.Cut(text, "\n===== "+embedded+"\n"); !strings.Contains(licence, "Copyright") {
			t.Errorf("no licence text for %s", embedded)
		}
	}
	if count < 50 {
		t.Errorf("only %d modules in\n%s", count, modules)
	}
}

func TestMaintainerScripts_AreShell(t *testing.T) {
	needProgram(t, "dpkg-deb", "dpkg")
	dir := t.TempDir()
	runCommand(t, "dpkg-deb", "-e", packagePath(t, "deb"), dir)
	for _, name := range []string{"postinst", "prerm", "postrm"} {
		path := filepath.Join(dir, name)
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o755 {
			t.Errorf("%s: %v %v", name, info, err)
		}
		runCommand(t, "sh", "-n", path)
	}
}
