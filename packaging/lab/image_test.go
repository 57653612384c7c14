// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// release is a Debian release with the packages of its root file system.
type release struct {
	name     string
	packages string
	base     *release // the packages are added to its root file system; nil: to none
}

const commonPackages = "systemd,systemd-sysv,libpam-systemd,dbus,iproute2,procps,curl,etcd-client"

// Only trixie has the tools for rpm packages, which are tested on one release. The
// database servers are apart, because they start on each machine that has them.
var (
	trixie   = &release{"trixie", commonPackages + ",rpm,dnf,createrepo-c", nil}
	bookworm = &release{"bookworm", commonPackages, nil}
	database = &release{"database", "postgresql patroni python3-etcd haproxy", trixie}

	// withUserTools has the other programs that the manual's commands use.
	withUserTools = &release{"manual", "sudo age jq openssl openssh-server openssh-client etcd-server prometheus", trixie}

	// withCloudInit is apart, so that cloud-init runs only on machines that are given user data.
	withCloudInit = &release{"cloud", "cloud-init", withUserTools}
)

// cacheDir returns the directory that keeps tools and root file systems between
// runs.
func cacheDir() string {
	if dir := os.Getenv("CLEAT_LAB_CACHE"); dir != "" {
		return dir
	}
	dir, err := os.UserCacheDir() // XDG_CACHE_HOME, or ~/.cache
	if err != nil {
		dir = "/var/cache"
	}
	return filepath.Join(dir, namePrefix)
}

// workDir returns the directory of this run's machines.
func workDir() string { return filepath.Join(cacheDir(), "run") }

// needMachines skips the test if machines cannot be booted here.
func needMachines(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip(skipReason)
	}
	if err := mountWorkDir(); err != nil {
		t.Fatal(err)
	}
}

// mountWorkDir creates the directory of this run, in memory if there is plenty:
// root file systems have ten thousand files that are soon removed.
var mountWorkDir = sync.OnceValue(func() error {
	if err := os.MkdirAll(workDir(), 0o755); err != nil {
		return err
	}
	if availableMemory() < 8<<30 {
		return nil
	}
	if err := syscall.Mount(namePrefix, workDir(), "tmpfs", 0, "size=6g,mode=755"); err != nil {
		return fmt.Errorf("mount a tmpfs on %s: %w", workDir(), err)
	}
	return nil
})

// availableMemory returns the free memory in bytes.
func availableMemory() int64 {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(text), "MemAvailable:")
	kib, err := strconv.ParseInt(strings.Fields(rest + " 0")[0], 10, 64)
	if err != nil {
		return 0
	}
	return kib << 10
}

var (
	rootsLock sync.Mutex
	roots     = map[*release]string{} // unpacked in this run
)

// unpackedRoot returns the directory with the release's root file system, which
// is never changed.
func (r *release) unpackedRoot(t testing.TB) string {
	t.Helper()
	rootsLock.Lock()
	defer rootsLock.Unlock()
	if roots[r] != "" {
		return roots[r]
	}
	tar, err := r.rootArchive()
	if err != nil {
		t.Fatalf("root file system of %s: %v", r.name, err)
	}
	dir := filepath.Join(workDir(), "base", r.name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if output, err := exec.Command("tar", "-C", dir, "--numeric-owner", "--xattrs", "-xf", tar).CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v: %s", tar, err, output)
	}
	if err := resetIdentity(dir); err != nil {
		t.Fatal(err)
	}
	roots[r] = dir
	return dir
}

// resetIdentity removes what must differ between machines, and makes journals
// persistent.
func resetIdentity(root string) error {
	for _, name := range []string{"etc/hostname", "var/lib/dbus/machine-id"} {
		if err := os.Remove(filepath.Join(root, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := os.WriteFile(filepath.Join(root, "etc/machine-id"), nil, 0o444); err != nil {
		return err
	}
	return os.MkdirAll(filepath.Join(root, "var/log/journal"), 0o755)
}

// rootArchive returns the tar file of the root file system that mmdebstrap
// made. Its name has a digest of the package list and the base, so that a change
// makes a new one.
func (r *release) rootArchive() (string, error) {
	base := ""
	if r.base != nil {
		var err error
		base, err = r.base.rootArchive()
		if err != nil {
			return "", err
		}
	}
	path := filepath.Join(cacheDir(), r.name+"-"+digest(r.packages+base)+".tar")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	// tools returns the directory with the unpacked tool packages of the host's
	// own release.
	tools, err := tools()
	if err != nil {
		return "", err
	}
	fmt.Fprintf(os.Stderr, "lab: building %s, which is kept for later runs\n", path)
	part := path + ".part"
	how := []string{"--variant=minbase", "--include=" + r.packages, r.name, part}
	if base != "" {
		how = []string{"--variant=custom", `--setup-hook=tar -C "$1" --exclude "./dev/*" --numeric-owner --xattrs -xf "$BASE"`,
			`--customize-hook=chroot "$1" apt-get install --yes --no-install-recommends ` + r.packages, "", part}
	}
	c := exec.Command("perl", append([]string{filepath.Join(tools, "usr/bin/mmdebstrap"), "--quiet", "--mode=root", "--format=tar"}, how...)...)
	c.Env = append(os.Environ(), "TMPDIR="+workDir(), "BASE="+base)
	if output, err := c.CombinedOutput(); err != nil {
		return "", fmt.Errorf("mmdebstrap: %w: %s", err, output)
	}
	old, err := filepath.Glob(filepath.Join(cacheDir(), r.name+"-*.tar"))
	if err != nil {
		return "", err
	}
	for _, path := range old {
		_ = os.Remove(path) // an old archive only takes space
	}
	return path, os.Rename(part, path)
}

// toolPackages boot machines and build root file systems. They are unpacked and
// not installed, because that would upgrade the host's systemd.
const toolPackages = "systemd-container libsystemd-shared libsystemd0 mmdebstrap"

// tools is the directory into which those packages of the host's own release
// are unpacked.
var tools = sync.OnceValues(func() (string, error) {
	host, err := os.ReadFile("/etc/os-release")
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cacheDir(), "tools-"+digest(toolPackages+string(host)))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	part := dir + ".part"
	if err := errors.Join(os.RemoveAll(part), os.MkdirAll(part, 0o755)); err != nil {
		return "", err
	}
	fmt.Fprintf(os.Stderr, "lab: fetching %s into %s\n", toolPackages, dir)
	script := `cd "$1" && shift
		apt-get -qq download "$@" 2>/dev/null || { apt-get -qq update && apt-get -qq download "$@"; }
		for package in *.deb; do dpkg -x "$package" . && rm "$package"; done`
	c := exec.Command("sh", append([]string{"-ec", script, "sh", part}, strings.Fields(toolPackages)...)...)
	if said, err := c.CombinedOutput(); err != nil {
		return "", fmt.Errorf("fetch %s (this needs apt-get and dpkg): %w: %s", toolPackages, err, said)
	}
	return dir, os.Rename(part, dir)
})

func digest(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text)))[:12] }
