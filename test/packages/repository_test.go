// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// useNewKeyRing gives gpg an empty key ring until the test ends.
func useNewKeyRing(t *testing.T) {
	t.Helper()
	needProgram(t, "gpg", "gnupg")
	home := t.TempDir()
	if err := os.Chmod(home, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("GNUPGHOME", home)
	t.Cleanup(func() { runCommand(t, "gpgconf", "--kill", "gpg-agent") })
}

// makeSigningKey makes a key that is dated 1 February 2026. A signature may get the
// key's time, and gpg does not freeze its clock at a time that is the present second.
func makeSigningKey(t *testing.T) {
	t.Helper()
	useNewKeyRing(t)
	runCommand(t, "gpg", "--batch", "--faked-system-time", "20260201T000000!", "--passphrase", "", "--quick-generate-key", "test@example.org", "ed25519", "sign", "never")
}

// makeRepository makes a repository of the packages in dist. The address is only
// written into files.
func makeRepository(t *testing.T, to string, settings ...string) (output string, err error) {
	t.Helper()
	for program, from := range map[string]string{"apt-ftparchive": "apt-utils", "createrepo_c": "createrepo-c", "gpgv": "gpgv", "rpmsign": "rpm"} {
		needProgram(t, program, from)
	}
	c := exec.Command("sh", "../../packaging/repository.sh", "dist", to)
	c.Env = append(os.Environ(), append([]string{"URL=https://packages.example.org", "KEY=", "EARLIER="}, settings...)...)
	text, err := c.CombinedOutput()
	return string(text), err
}

func mustMakeRepository(t *testing.T, settings ...string) (dir string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "repository")
	if output, err := makeRepository(t, dir, settings...); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return dir
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestRepository_IsSignedAndReproducible(t *testing.T) {
	makeSigningKey(t)
	dir := mustMakeRepository(t, "CLEAT_VERSION=1.2.3", "SOURCE_DATE_EPOCH=1767225600")
	runCommand(t, "diff", "-r", dir, mustMakeRepository(t, "CLEAT_VERSION=1.2.3", "SOURCE_DATE_EPOCH=1767225600", "TZ=Pacific/Kiritimati"))

	t.Chdir(dir)
	runCommand(t, "gpg", "--batch", "--output", "../ring", "--dearmor", "cleat.asc")
	for _, signed := range [][]string{
		{"dists/stable/InRelease"},
		{"dists/stable/Release.gpg", "dists/stable/Release"},
		{"repodata/repomd.xml.asc", "repodata/repomd.xml"},
		{"1.2.3/SHA256SUMS.asc", "1.2.3/SHA256SUMS"},
	} {
		runCommand(t, "gpgv", append([]string{"--keyring", "../ring"}, signed...)...)
	}
	runCommand(t, "env", "-C", "1.2.3", "sha256sum", "--strict", "-c", "SHA256SUMS")
	for _, kind := range []string{"deb", "rpm", "tar.gz", "cdx.json"} {
		if found, err := filepath.Glob("1.2.3/*." + kind); err != nil || len(found) == 0 {
			t.Errorf("the release has no %s: %v", kind, err)
		}
	}
}

func TestRepository_KeepsEarlierReleases(t *testing.T) {
	makeSigningKey(t)
	first := mustMakeRepository(t, "CLEAT_VERSION=1.2.3")
	next := mustMakeRepository(t, "CLEAT_VERSION=1.2.4", "EARLIER="+first)
	runCommand(t, "diff", "-r", filepath.Join(first, "1.2.3"), filepath.Join(next, "1.2.3"))
	index := readFile(t, filepath.Join(next, "dists/stable/main/binary-amd64/Packages")) + readFile(t, filepath.Join(next, "dists/stable/main/binary-arm64/Packages"))
	for _, release := range []string{"1.2.3", "1.2.4"} {
		if !strings.Contains(index, "\nFilename: "+release+"/cleat_") {
			t.Errorf("%s is not in apt's index:\n%s", release, index)
		}
	}

	sums := filepath.Join(first, "1.2.3/SHA256SUMS")
	archive, err := filepath.Glob(filepath.Join(first, "1.2.3/*.tar.gz"))
	if err != nil || len(archive) == 0 {
		t.Fatal(archive, err)
	}
	for _, corruption := range []struct{ path, version, want string }{
		{"", "1.2.3", "raise VERSION"}, // signed at another time
		{archive[0], "1.2.4", "has changed since it was signed"},
		{sums, "1.2.4", "is not signed with this key"},
	} {
		if corruption.path != "" {
			if err := os.WriteFile(corruption.path, []byte("other"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		output, err := makeRepository(t, next, "CLEAT_VERSION="+corruption.version, "EARLIER="+first, "SOURCE_DATE_EPOCH=2000000000")
		if err == nil || !strings.Contains(output, corruption.want) {
			t.Errorf("changed %q: %v: %s, want %q", corruption.path, err, output, corruption.want)
		}
	}
	if _, err := os.Stat(filepath.Join(next, "1.2.4")); err != nil {
		t.Errorf("a refused repository replaces the one before: %v", err)
	}
}

// The upload deletes nothing, so the server keeps the folder of a withdrawn release.
func TestRepository_WithdrawnReleaseDoesNotReturn(t *testing.T) {
	makeSigningKey(t)
	server := mustMakeRepository(t, "CLEAT_VERSION=1.2.3")
	published := filepath.Join(t.TempDir(), "published")
	runCommand(t, "cp", "-a", server, published)
	runCommand(t, "rm", "-r", published+"/1.2.3")
	runCommand(t, "cp", "-aT", mustMakeRepository(t, "CLEAT_VERSION=1.2.4", "EARLIER="+published), server)

	next := mustMakeRepository(t, "CLEAT_VERSION=1.2.5", "EARLIER="+server)
	if got, _ := runCommand(t, "ls", next); strings.Contains(got, "1.2.3") || !strings.Contains(got, "1.2.4") {
		t.Errorf("the next repository has\n%s", got)
	}
	for earlier, want := range map[string]string{published: "is this checkout's version", server: "1.2.3 was withdrawn"} {
		if output, err := makeRepository(t, next, "CLEAT_VERSION=1.2.3", "EARLIER="+earlier); err == nil || !strings.Contains(output, want) {
			t.Errorf("built from the withdrawn release: %v: %s, want %q", err, output, want)
		}
	}
}

func TestRepository_NeedsAnAddressAndAKey(t *testing.T) {
	useNewKeyRing(t)
	for _, c := range []struct{ setting, want string }{
		{"URL=", "set URL to the address"},
		{"URL=packages.example.org", "set URL to the address"},
		{"KEY=", "gpg --quick-generate-key"},
		{"KEY=nobody@example.org", "KEY=nobody@example.org (No secret key); to make a key: gpg --quick-generate-key"},
	} {
		output, err := makeRepository(t, t.TempDir(), c.setting)
		if err == nil || !strings.Contains(output, c.want) || strings.Count(output, "\n") != 1 {
			t.Errorf("%s: %v: %s, want a line with %q", c.setting, err, output, c.want)
		}
	}
}

// TestSBOM_ListsTheModules compares the bill of materials with Go's own list.
func TestSBOM_ListsTheModules(t *testing.T) {
	program := filepath.Join(unpackedDeb(t), "usr/bin/cleatd")
	modules, _ := runCommand(t, "go", "version", "-m", program)
	var want []string
	for _, m := range regexp.MustCompile(`(?m)^\tdep\t(\S+)\t(\S+)`).FindAllStringSubmatch(modules, -1) {
		want = append(want, m[1]+" "+m[2])
	}
	found, err := filepath.Glob(filepath.Join(dist, "cleatd_*_"+runtime.GOARCH+".cdx.json"))
	if err != nil || len(found) != 1 {
		t.Fatalf("%q %v: make packages", found, err)
	}
	var sbom struct {
		Metadata struct {
			Component struct {
				Name   string
				Hashes []struct{ Content string }
			}
		}
		Components []struct{ Name, Version string }
	}
	if err := json.Unmarshal([]byte(readFile(t, found[0])), &sbom); err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range sbom.Components {
		if c.Name != "stdlib" {
			got = append(got, c.Name+" "+c.Version)
		}
	}
	if !slices.Equal(got, want) || len(got) < 50 {
		t.Errorf("modules %q\nwant %q", got, want)
	}
	sum, _ := runCommand(t, "sha256sum", program)
	if c := sbom.Metadata.Component; c.Name != "cleatd" || len(c.Hashes) != 1 || !strings.HasPrefix(sum, c.Hashes[0].Content+" ") {
		t.Errorf("the bill is for %+v, want cleatd with the sum %s", c, sum)
	}
}
