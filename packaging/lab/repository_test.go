// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"bytes"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// website serves a directory to a network at http://10.0.0.1.
type website struct {
	dir    atomic.Value // string: what it serves
	forged atomic.Value // string: files whose name ends with it have a wrong digit
}

func newWebsite(t *testing.T, n *network) *website {
	t.Helper()
	w := &website{}
	w.serve("", "")
	server := &http.Server{Handler: w, ReadHeaderTimeout: timeout}
	listener := n.addPort().listen(80)
	ended := make(chan struct{})
	go func() {
		_ = server.Serve(listener) // until Close
		close(ended)
	}()
	t.Cleanup(func() {
		_ = server.Close()
		<-ended
	})
	return w
}

// serve changes the directory and which files are forged.
func (w *website) serve(dir, forged string) {
	w.dir.Store(dir)
	w.forged.Store(forged)
}

func (w *website) ServeHTTP(to http.ResponseWriter, r *http.Request) {
	text, err := fs.ReadFile(os.DirFS(w.dir.Load().(string)), strings.TrimPrefix(r.URL.Path, "/"))
	if err != nil {
		http.NotFound(to, r)
		return
	}
	if forged := w.forged.Load().(string); forged != "" && strings.HasSuffix(r.URL.Path, forged) {
		signed := text[len(text)/4:]                      // the signature is behind the middle
		signed[bytes.IndexAny(signed, "0123456789")] ^= 1 // 4 becomes 5
	}
	http.ServeContent(to, r, r.URL.Path, time.Time{}, bytes.NewReader(text))
}

// makeRepository makes a repository for the website from a directory's packages.
func makeRepository(t *testing.T, from string, settings ...string) (dir string) {
	t.Helper()
	from, err := filepath.Abs(from)
	if err != nil {
		t.Fatal(err)
	}
	dir = filepath.Join(t.TempDir(), "repository")
	c := exec.Command("sh", "../repository.sh", from, dir)
	c.Env = append(os.Environ(), append([]string{"URL=http://10.0.0.1", "KEY=", "EARLIER="}, settings...)...)
	if output, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return dir
}

// documented returns the commands of a page's block that contains a text, for the
// website and its older release.
func documented(t *testing.T, page, part string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../docs", page))
	if err != nil {
		t.Fatal(err)
	}
	for i, block := range strings.Split(string(text), "```") {
		if i%2 == 1 && strings.Contains(block, part) {
			_, commands, _ := strings.Cut(block, "\n")
			return strings.NewReplacer("https://packages.example.org", "http://10.0.0.1", "0.1.0", "0.0.9", "sudo ", "").Replace(commands)
		}
	}
	t.Fatalf("%s has no commands with %q", page, part)
	return ""
}

// makeSigningKey makes a key in a key ring that gpg uses until the test ends.
func makeSigningKey(t *testing.T) {
	t.Helper()
	t.Setenv("GNUPGHOME", t.TempDir())
	t.Cleanup(func() { _ = exec.Command("gpgconf", "--kill", "gpg-agent").Run() }) // it also ends with its directory
	if output, err := exec.Command("gpg", "--batch", "--passphrase", "", "--quick-generate-key", "lab@example.org", "rsa4096", "sign", "never").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
}

// packageManager is how the docs use apt or dnf.
type packageManager struct {
	install, upgrade, goBack string // parts of the documented commands
	version                  []string
	index, pkg               string // files that a forger would change
	corrupt                  string // its error for a changed package
}

var (
	apt = packageManager{
		install: "cleat.sources", upgrade: "apt update", goBack: "apt install cleat=", version: []string{"dpkg-query", "-f", "${Version}", "-W", "cleat"},
		index: "/InRelease", pkg: ".deb", corrupt: "Hash Sum mismatch",
	}
	dnf = packageManager{
		install: "cleat.repo", upgrade: "dnf upgrade", goBack: "dnf downgrade", version: []string{"rpm", "-q", "cleat"},
		index: "/repomd.xml", pkg: ".rpm", corrupt: "checksum doesn't match",
	}
)

// TestRepository_InstallsUpgradesAndRefusesForgeries types the commands of the docs.
func TestRepository_InstallsUpgradesAndRefusesForgeries(t *testing.T) {
	n := newNetwork(t)
	site := newWebsite(t, n)
	makeSigningKey(t)
	first := makeRepository(t, olderPackages, "CLEAT_VERSION=0.0.9")
	next := makeRepository(t, newestPackages, "EARLIER="+first)

	for name, c := range map[string]struct {
		tool packageManager
		on   *release
	}{
		"apt with sqv":  {apt, trixie},
		"apt with gpgv": {apt, bookworm},
		"dnf":           {dnf, trixie},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachineOn(t, c.on, "alone", n.addPort())
			m.sh("rm -r /etc/apt/sources.list*; mkdir -p /etc/apt/sources.list.d /etc/yum.repos.d") // only our website is there
			if name == "dnf" {
				m.writeFile("/etc/dnf/dnf.conf", "[main]\nassumeyes=True\n") // it takes answers from a terminal only
				m.run("rpm", "-U", m.copyIn(singleFile(t, filepath.Join(buildDir, "systemd-*.rpm")))[0])
			}
			site.serve(first, c.tool.index)
			m.mustRefuse("start/install.md", c.tool.install, "sign")
			site.serve(first, "")
			m.follow("start/install.md", c.tool.install)
			was := m.run(c.tool.version...)
			m.run("cleatctl", "init")
			m.run("cleatctl", "put", "foo", "bar")

			site.serve(next, c.tool.pkg)
			m.mustRefuse("operate/upgrade.md", c.tool.upgrade, c.tool.corrupt)
			site.serve(next, "")
			m.follow("operate/upgrade.md", c.tool.upgrade)
			if is := m.run(c.tool.version...); is == was {
				t.Errorf("the version is still %s after the upgrade", is)
			}
			m.follow("operate/upgrade.md", c.tool.goBack)
			if is := m.run(c.tool.version...); is != was {
				t.Errorf("version %s after going back, want %s", is, was)
			}
			if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
				t.Errorf("got %q", output)
			}
		})
	}
}

// follow runs the commands of a page that contain a text, and answers y.
func (m *machine) follow(page, part string) {
	m.t.Helper()
	if s := m.execWithInput("y\n", "sh", "-ec", documented(m.t, page, part)); s.code != 0 {
		m.t.Fatal(s)
	}
}

func (m *machine) mustRefuse(page, part, reason string) {
	m.t.Helper()
	if s := m.execWithInput("y\n", "sh", "-ec", documented(m.t, page, part)); s.code == 0 || !strings.Contains(s.stdout+s.stderr, reason) {
		m.t.Errorf("want an error with %q: %v", reason, s)
	}
}
