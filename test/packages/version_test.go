// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// checkout is a git repository that has version.sh and VERSION.
type checkout struct {
	t   *testing.T
	dir string
}

func newCheckout(t *testing.T) checkout {
	t.Helper()
	needProgram(t, "git", "git")
	for _, variable := range []string{"CLEAT_VERSION", "CLEAT_COMMIT", "SOURCE_DATE_EPOCH"} {
		t.Setenv(variable, "") // the same as unset
	}
	c := checkout{t, t.TempDir()}
	for _, file := range []string{".gitattributes", "packaging/version.sh"} {
		runCommand(t, "install", "-D", "-m", "644", filepath.Join("../..", file), filepath.Join(c.dir, file))
	}
	c.git("init", "--quiet")
	return c
}

func (c checkout) git(args ...string) {
	c.t.Helper()
	runCommand(c.t, "git", append([]string{"-C", c.dir, "-c", "user.name=test", "-c", "user.email=test@example.org",
		"-c", "commit.gpgsign=false", "-c", "tag.gpgsign=false"}, args...)...)
}

func (c checkout) writeVersion(release string) {
	c.t.Helper()
	if err := os.WriteFile(filepath.Join(c.dir, "VERSION"), []byte(release+"\n"), 0o600); err != nil {
		c.t.Fatal(err)
	}
}

func (c checkout) commit() {
	c.t.Helper()
	c.git("add", "--all")
	c.git("commit", "--quiet", "--allow-empty", "-m", "change")
}

// describe returns what version.sh prints in a directory.
func describe(t *testing.T, dir, what string) string {
	t.Helper()
	output, _ := runCommand(t, "sh", filepath.Join(dir, "packaging/version.sh"), what)
	return strings.TrimSpace(output)
}

// TestVersion_RisesWithEachCommit follows a checkout through two releases. Package
// managers must take each version for an upgrade of those before it.
func TestVersion_RisesWithEachCommit(t *testing.T) {
	needProgram(t, "dpkg", "dpkg")
	needProgram(t, "rpm", "rpm")
	c := newCheckout(t)
	c.writeVersion("0.1.0")
	last := "0.0.9"
	for _, step := range []struct {
		name string
		do   func()
		want string
	}{
		{"before the first release", func() { c.commit() }, `0\.1\.0~dev\.1\.g[0-9a-f]{7}`},
		{"nine commits later", func() {
			for range 9 {
				c.commit()
			}
		}, `0\.1\.0~dev\.10\.g[0-9a-f]{7}`},
		{"released", func() { c.git("tag", "v0.1.0") }, `0\.1\.0`},
		{"after the release", func() { c.commit() }, `0\.1\.0\+dev\.1\.g[0-9a-f]{7}`},
		{"with the next release's name", func() { c.writeVersion("0.1.1"); c.commit() }, `0\.1\.1~dev\.12\.g[0-9a-f]{7}`},
		{"released with a signed or annotated tag", func() { c.git("tag", "-m", "0.1.1", "v0.1.1") }, `0\.1\.1`},
		{"with changed files", func() { c.writeVersion("0.1.1\n") }, `0\.1\.1\.dirty`},
	} {
		step.do()
		version := describe(t, c.dir, "version")
		if !regexp.MustCompile(`^` + step.want + `$`).MatchString(version) {
			t.Errorf("%s: version %s, want %s", step.name, version, step.want)
		}
		if err := exec.Command("dpkg", "--compare-versions", last+"-1", "lt", version+"-1").Run(); err != nil {
			t.Errorf("%s: dpkg does not upgrade %s to %s: %v", step.name, last, version, err)
		}
		order, _ := runCommand(t, "rpm", "--eval", `%{lua: print(rpm.vercmp("`+last+`", "`+version+`"))}`)
		if strings.TrimSpace(order) != "-1" {
			t.Errorf("%s: rpm does not upgrade %s to %s: %s", step.name, last, version, order)
		}
		last = version
	}
}

// TestVersion_IsTheSameInASourceArchive compares a checkout with what git archive
// makes of it.
func TestVersion_IsTheSameInASourceArchive(t *testing.T) {
	c := newCheckout(t)
	compare := func(when, version string) {
		t.Helper()
		archive, unpacked := filepath.Join(t.TempDir(), "source.tar"), t.TempDir()
		c.git("archive", "-o", archive, "HEAD")
		runCommand(t, "tar", "-C", unpacked, "-xf", archive)
		for _, what := range []string{"commit", "epoch"} {
			if got, want := describe(t, unpacked, what), describe(t, c.dir, what); got != want {
				t.Errorf("%s: %s is %s in the archive and %s in the checkout", when, what, got, want)
			}
		}
		if got := describe(t, unpacked, "version"); !regexp.MustCompile(`^` + version + `$`).MatchString(got) {
			t.Errorf("%s: version %s in the archive, want %s", when, got, version)
		}
	}
	c.writeVersion("0.1.0")
	c.commit()
	compare("before the release", `0\.1\.0~dev\.g[0-9a-f]{7}`) // git archive cannot count commits
	c.git("tag", "v0.1.0")
	compare("released", `0\.1\.0`)
	c.commit()
	compare("after the release", `0\.1\.0\+dev\.1\.g[0-9a-f]{7}`)
	c.writeVersion("0.2.0")
	c.commit()
	compare("with the next release's name", `0\.2\.0~dev\.g[0-9a-f]{7}`)
}

func TestChangelog_BeginsWithTheRelease(t *testing.T) {
	release, err := os.ReadFile("../../VERSION")
	if err != nil {
		t.Fatal(err)
	}
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	if want := "# Changelog\n\n## " + strings.TrimSpace(string(release)) + "\n"; !strings.HasPrefix(string(changelog), want) {
		t.Errorf("CHANGELOG.md does not begin with %q: VERSION names the release", want)
	}
}
