// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	chartFile  = "packaging/kubernetes/cleat/Chart.yaml"
	valuesFile = "packaging/kubernetes/cleat/values.yaml"
)

// newRelease returns a checkout with this repository's scripts and everything that names the
// release, committed but not tagged.
func newRelease(t *testing.T) (c checkout, version string) {
	t.Helper()
	c = newCheckout(t)
	t.Setenv("TAG", "")
	for _, file := range []string{
		".gitignore", "VERSION", "CHANGELOG.md", "packaging/release.sh", "packaging/publish.sh", chartFile, valuesFile,
	} {
		c.write(file, readFile(t, filepath.Join("../..", file)))
	}
	c.commit()
	return c, strings.TrimSpace(readFile(t, "../../VERSION"))
}

func (c checkout) write(name, text string) {
	c.t.Helper()
	path := filepath.Join(c.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		c.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		c.t.Fatal(err)
	}
}

// sh runs a command line in the checkout, and returns all that it printed.
func (c checkout) sh(line string) (string, error) {
	cmd := exec.Command("sh", "-ec", line)
	cmd.Dir = c.dir
	output, err := cmd.CombinedOutput()
	return string(output), err
}

func (c checkout) mustSh(line string) string {
	c.t.Helper()
	output, err := c.sh(line)
	if err != nil {
		c.t.Fatalf("%s: %v: %s", line, err, output)
	}
	return output
}

func TestRelease_NeedsOnlyItsTag(t *testing.T) {
	c, version := newRelease(t)
	c.git("tag", "-m", version, "v"+version)
	c.mustSh("TAG=v" + version + " sh packaging/release.sh tag")
}

func TestRelease_RefusesWhatDiffersFromTheTag(t *testing.T) {
	for _, tc := range []struct{ name, committed, afterTag, want string }{
		{name: "a second tag", afterTag: "git tag v99.0.0; export TAG=v99.0.0", want: "but VERSION is"},
		{name: "no tag", afterTag: "git tag -d $(git tag)", want: "there is no tag"},
		{name: "an earlier commit", afterTag: "git tag -f $(git tag) HEAD^", want: "is another commit"},
		{name: "a changed file", afterTag: "echo >>CHANGELOG.md", want: "the checkout differs"},
		{name: "an untracked file", afterTag: "touch stray.go", want: "the checkout differs"},
		{name: "an override", afterTag: "export CLEAT_VERSION=99.0.0", want: "unset CLEAT_VERSION"},
		{name: "a release candidate", committed: "echo 1.0.0-rc1 >VERSION", want: "not MAJOR.MINOR.PATCH"},
		{name: "the chart's version", committed: "sed -i '/^version:/s/$/1/' " + chartFile, want: ": version in"},
		{name: "the chart's program", committed: "sed -i '/^appVersion:/s/$/1/' " + chartFile, want: "appVersion in"},
		{name: "the chart's image", committed: "sed -i '/^image:/s/$/1/' " + valuesFile, want: "the image in"},
		{name: "a later section", committed: "sed -i '1a## 99.0.0' CHANGELOG.md", want: "must have the heading"},
		{name: "no notes", committed: "sed -i '4,$d' CHANGELOG.md", want: "is empty"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c, _ := newRelease(t)
			c.mustSh(tc.committed)
			c.commit()
			c.git("tag", "v"+strings.TrimSpace(c.mustSh("cat VERSION")))
			output, err := c.sh(tc.afterTag + "\nsh packaging/release.sh tag")
			if err == nil || !strings.Contains(output, tc.want) {
				t.Errorf("%v: %q, want a refusal with %q", err, output, tc.want)
			}
		})
	}
}

func TestReleaseNotes_AreOneSectionWithAbsoluteLinks(t *testing.T) {
	c, _ := newRelease(t)
	c.writeVersion("0.2.0")
	c.write("CHANGELOG.md", "# Changelog\n\n## 0.2.0\n\n### Fixes\n\n"+
		"[a](README.md#limits), [b](DESIGN.md), [c](https://example.org/c), [d](#fixes)\n## 0.1.0\n\nOld.\n")
	const tree = "https://github.com/cleatd/cleat/blob/v0.2.0/"
	want := "### Fixes\n\n[a](" + tree + "README.md#limits), [b](" + tree + "DESIGN.md), " +
		"[c](https://example.org/c), [d](#fixes)\n"
	if got := c.mustSh("sh packaging/release.sh notes"); got != want {
		t.Errorf("notes:\n%s\nwant:\n%s", got, want)
	}
}

// fakePublisher stands in for gh, skopeo and helm. It records its call, fails if FAIL names it,
// lists the releases in PUBLISHED, and says that the tag names the commit TAGGED, or the current one.
const fakePublisher = `#!/bin/sh
call="${0##*/} $1"
echo "${0##*/} $*" >>calls
[ "$call" != "${FAIL:-}" ] || exit 1
case $* in
*/commits/*) echo "${TAGGED:-$(git rev-parse HEAD)}" ;;
api*) echo "${PUBLISHED:-}" ;;
esac
`

func TestPublish_AnnouncesLastAndReplacesNothing(t *testing.T) {
	all := []string{"gh api", "gh api", "skopeo copy", "helm push", "gh release"}
	for _, tc := range []struct {
		name, before string
		calls        []string
	}{
		{"a new release", "export PUBLISHED=v0.0.1", all},
		{"a published release", "export PUBLISHED=v$(cat VERSION)", all[:1]},
		{"unknown whether it is published", "export FAIL='gh api'", all[:1]},
		{"the tag has moved", "export TAGGED=another", all[:2]},
		{"the image is refused", "export FAIL='skopeo copy'", all[:3]},
		{"the chart is refused", "export FAIL='helm push'", all[:4]},
		{"a changed file", "echo >>dist/release/files/cleat.deb", nil},
		{"a missing file", "rm dist/release/files/cleat.deb", nil},
		{"an unlisted file", "touch dist/release/files/stray", nil},
		{"the files of another version", "echo 99.0.0 >VERSION", nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c, version := newRelease(t)
			for _, program := range []string{"gh", "skopeo", "helm"} {
				c.write("bin/"+program, fakePublisher)
			}
			c.write("calls", "")
			c.write("dist/release/files/cleat-"+version+".tgz", "chart")
			c.write("dist/release/files/cleat.deb", "package")
			c.mustSh("cd dist/release/files; sha256sum * >../sums; mv ../sums SHA256SUMS")

			output, err := c.sh(tc.before + "\nPATH=$PWD/bin:$PATH sh packaging/publish.sh")
			var calls []string
			for line := range strings.Lines(c.mustSh("cat calls")) {
				calls = append(calls, strings.Join(strings.Fields(line)[:2], " "))
			}
			if !slices.Equal(calls, tc.calls) || (err == nil) != slices.Equal(calls, all) {
				t.Errorf("called %q, want %q; %v: %s", calls, tc.calls, err, output)
			}
		})
	}
}
