// SPDX-License-Identifier: Apache-2.0

// Package packaged lets a command that root runs act for the packaged cleatd.service: it
// stops and starts the units, and writes files as the service's user.
//
// The command changes only its effective user, because it reads the administrator's files
// and starts the units as root. Whenever it is interrupted, the service can use or delete
// all that it has written. Package command decides when this applies.
package packaged

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/daemon/settings"
)

// Root is the root of the file system. Tests replace it.
var Root = "/"

// ConfigFile returns the path of the packaged settings, "" if they do not exist.
func ConfigFile() string {
	path := filepath.Join(Root, "etc/cleat/cleatd.toml")
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	return path
}

// Credentials returns the directory from which systemd loads the service's credentials.
func Credentials() string { return filepath.Join(Root, "etc/credstore") }

// ClusterKeys returns the cluster keys that systemd would pass to the service, if
// AsOwner runs.
func ClusterKeys() (keys [][]byte) {
	if owner != 0 {
		_ = AsCaller(func() error { keys = readClusterKeys(); return nil }) // without root it finds none
	}
	return keys
}

func readClusterKeys() (keys [][]byte) {
	if key, err := os.ReadFile(filepath.Join(Credentials(), "cleatd.cluster.key")); err == nil {
		keys = append(keys, key)
	}
	sealed := filepath.Join(Credentials()+".encrypted", "cleatd.cluster.key")
	if _, err := os.Stat(sealed); err == nil {
		if key, err := exec.Command("systemd-creds", "decrypt", "--name=cluster.key", sealed, "-").Output(); err == nil {
			keys = append(keys, key)
		}
	}
	return keys
}

// owner is the effective user while AsOwner runs, and otherwise 0.
var owner int

// AsOwner runs act as the owner of the data directory. It gives a new directory to the user
// cleat. The effective user belongs to the process, so nothing else may run meanwhile.
func AsOwner(dir string, act func() error) error {
	uid, gid, err := ownerOf(dir)
	if err != nil {
		return fmt.Errorf("%w: data-dir: %v", settings.ErrConfig, err)
	}
	before := os.Getegid()
	defer func() { owner, _, _ = 0, setUser(0), syscall.Setegid(before) }() // whatever needs root reports a failure
	owner = uid
	if err := errors.Join(syscall.Setegid(gid), setUser(uid)); err != nil {
		return fmt.Errorf("become the owner of %s: %w", dir, err)
	}
	return act()
}

// AsCaller runs act with the rights that the process had before AsOwner.
func AsCaller(act func() error) error {
	if owner == 0 {
		return act()
	}
	if err := setUser(0); err != nil {
		return err
	}
	return errors.Join(act(), setUser(owner))
}

// setUser keeps core dumps disabled, which the kernel may enable when the user changes.
func setUser(uid int) error {
	return errors.Join(syscall.Seteuid(uid), unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0))
}

func ownerOf(dir string) (uid, gid int, err error) {
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return 0, 0, err
	}
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return 0, 0, fmt.Errorf("%s: %w", dir, err)
	}
	if _, unused := os.Lstat(filepath.Join(dir, "LOCK")); stat.Uid != 0 || unused == nil { // a member may run as root
		return int(stat.Uid), int(stat.Gid), nil
	}
	account, err := user.Lookup(User)
	if err != nil {
		return 0, 0, fmt.Errorf("%v; give %s to the user of cleatd", err, dir)
	}
	uid, _ = strconv.Atoi(account.Uid) // always a number on Linux
	gid, _ = strconv.Atoi(account.Gid)
	return uid, gid, os.Chown(dir, uid, gid)
}

// User is the user of the service. Tests replace it.
var User = "cleat"

const (
	service     = "cleatd.service"
	localSocket = "cleatd.socket"
	netSocket   = "cleatd-net.socket"
)

// StopCommand stops the member, so that no client starts it again.
const StopCommand = "sudo systemctl stop " + service + " 'cleatd*.socket'"

// HasSystemd reports whether systemd manages this machine.
func HasSystemd() bool {
	_, err := os.Stat(filepath.Join(Root, "run/systemd/system"))
	return err == nil
}

// WhileStopped runs act and then starts the service. It refuses while the service runs. It
// stops the socket units, by which a client would start it, and restarts them if act fails.
func WhileStopped(act func() error) error {
	var listening []string
	for _, unit := range []string{service, netSocket, localSocket} { // a socket unit cannot start after its service
		switch state, err := systemctl("is-active", unit); {
		case state == "inactive", state == "failed":
		case state == "":
			return err
		case unit == service:
			return fmt.Errorf("%w: %s is %s; stop it first: %s", settings.ErrConfig, service, state, StopCommand)
		default:
			listening = append(listening, unit)
		}
	}
	if len(listening) > 0 {
		if _, err := systemctl("stop", listening...); err != nil {
			return err
		}
	}
	if err := act(); err != nil {
		if len(listening) > 0 {
			_, _ = systemctl("start", listening...) // the error of act matters
		}
		return err
	}
	units := []string{localSocket, service}
	if state, _ := systemctl("is-enabled", netSocket); strings.HasPrefix(state, "enabled") || slices.Contains(listening, netSocket) {
		units = slices.Insert(units, 0, netSocket)
	}
	_, _ = systemctl("reset-failed", units...) // it fails for a unit that is not loaded
	if _, err := systemctl("start", units...); err != nil {
		return fmt.Errorf("the new member is in place, but does not start: %w; journalctl -u cleatd shows why", err)
	}
	return nil
}

func systemctl(verb string, units ...string) (output string, err error) {
	var stderr strings.Builder
	command := exec.Command("systemctl", append([]string{verb}, units...)...)
	command.Stderr = &stderr
	stdout, err := command.Output()
	if err != nil {
		err = fmt.Errorf("systemctl %s %s: %w: %s", verb, strings.Join(units, " "), err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(string(stdout)), err
}
