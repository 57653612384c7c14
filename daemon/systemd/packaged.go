// SPDX-License-Identifier: Apache-2.0

package systemd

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
	"github.com/cleatd/cleat/internal/filesystem"
)

// This file lets a command that root runs act for the packaged cleatd.service: it
// stops and starts the units, loads the credentials, and writes files as the service's user.
//
// The command changes only its effective user, because it reads the administrator's files
// and starts the units as root. Whenever it is interrupted, the service can use or delete
// all that it has written. Package command decides when this applies.

const (
	configFile = "/etc/cleat/cleatd.toml"
	account    = "cleat"

	// StateDir is the data directory that systemd gives to the service's user.
	StateDir = "/var/lib/cleat"
)

// ConfigFile returns the path of the packaged settings, "" if they do not exist. They exist
// if only drop-ins do, so that a command reports the missing file instead of using the defaults.
func ConfigFile() string {
	files, _ := settings.Files(configFile) // loading them reports it
	if _, err := os.Stat(configFile); errors.Is(err, fs.ErrNotExist) && len(files) == 1 {
		return ""
	}
	return configFile
}

// owner is the effective user while AsOwner runs, and otherwise 0.
var owner int

// AsOwner runs act as the owner of the data directory. The effective user belongs to the
// process, so nothing else may run meanwhile.
func AsOwner(dir string, act func() error) error {
	uid, gid, err := ownerOf(dir)
	if err != nil {
		return fmt.Errorf("%w: data-dir: %v", settings.ErrConfig, err)
	}
	if uid == 0 {
		return act()
	}
	before := os.Getegid()
	groups, err := os.Getgroups() // the owner's symbolic links must not reach what only these may use
	// Whatever needs root afterwards reports a failure.
	defer func() { owner, _, _, _ = 0, setUser(0), syscall.Setegid(before), syscall.Setgroups(groups) }()
	defer func() { secondReader = filesystem.User{} }()
	owner, secondReader = uid, filesystem.User{User: uid, Group: gid}
	if err := errors.Join(err, syscall.Setgroups(nil), syscall.Setegid(gid), setUser(uid)); err != nil {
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

// secondReader is the service's user after [ReadAlsoAsOwner] and while AsOwner runs, and otherwise zero.
var secondReader filesystem.User

// ReadAlsoAsOwner gives [AsReader] the owner of the data directory, for a command that root runs without
// [AsOwner]. If that is root, or the directory does not exist yet, it takes the service's account.
func ReadAlsoAsOwner(dir string) {
	var stat unix.Stat_t
	if unix.Stat(dir, &stat) == nil && stat.Uid != 0 {
		secondReader = filesystem.User{User: int(stat.Uid), Group: int(stat.Gid)}
		return
	}
	secondReader, _ = lookupAccount() // without it, only root reads
}

// AsReader runs read as the caller of sudo, and again as the service's user if the caller is denied.
// Only root can read an administrator's files. Only the service's user can read its backups on NFS,
// which gives root no rights by default. Neither user gains access, because root can become the other.
//
// The user applies to the files that read opens on its own goroutine, or through package objects.
// Other goroutines may run meanwhile, and keep theirs.
func AsReader(read func() error) (err error) {
	if secondReader.User == 0 {
		return read()
	}
	filesystem.AsUser(filesystem.User{User: os.Getuid(), Group: os.Getegid()}, func() { err = read() })
	if errors.Is(err, fs.ErrPermission) {
		filesystem.AsUser(secondReader, func() { err = read() })
	}
	return err
}

// setUser keeps core dumps disabled, which the kernel may enable when the user changes.
func setUser(uid int) error {
	return errors.Join(syscall.Seteuid(uid), unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0))
}

// ownerOf changes the owner only of StateDir, as systemd does. Another path may be a typo, or
// a symbolic link that the service's user has made.
func ownerOf(dir string) (uid, gid int, err error) {
	var stat unix.Stat_t
	_, unused := os.Lstat(filepath.Join(dir, "LOCK"))
	if unix.Stat(dir, &stat) == nil && (stat.Uid != 0 || unused == nil) { // a member may run as root
		return int(stat.Uid), int(stat.Gid), nil
	}
	id, found := lookupAccount()
	if !found {
		return 0, 0, nil // there is no service, as in a container
	}
	if filepath.Clean(dir) != StateDir {
		return 0, 0, fmt.Errorf("%s is no directory of the user %s: correct the setting, or create it for that user", dir, account)
	}
	return id.User, id.Group, errors.Join(os.MkdirAll(dir, 0o700), os.Chown(dir, id.User, id.Group))
}

func lookupAccount() (id filesystem.User, found bool) {
	u, err := user.Lookup(account)
	if err != nil {
		return id, false
	}
	id.User, _ = strconv.Atoi(u.Uid) // always a number on Linux
	id.Group, _ = strconv.Atoi(u.Gid)
	return id, true
}

const (
	service     = "cleatd.service"
	localSocket = "cleatd.socket"
	netSocket   = "cleatd-net.socket"
)

// StopCommand stops the member, so that no client starts it again.
const StopCommand = "sudo systemctl stop " + service + " 'cleatd*.socket'"

// HasSystemd reports whether systemd manages this machine.
func HasSystemd() bool {
	_, err := os.Stat("/run/systemd/system")
	return err == nil
}

// ErrRunning means that a command needs the service to be stopped.
var ErrRunning = errors.New("stop it first")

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
			return settings.Refusef("%s is %s; %w: %s", service, state, ErrRunning, StopCommand)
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

func systemctl(verb string, units ...string) (string, error) {
	stdout, err := run("systemctl", append([]string{verb}, units...)...)
	return strings.TrimSpace(string(stdout)), err
}

func run(program string, args ...string) ([]byte, error) {
	var stderr strings.Builder
	command := exec.Command(program, args...)
	command.Stderr = &stderr
	stdout, err := command.Output()
	if err != nil {
		err = fmt.Errorf("%s %s: %v: %s", program, strings.Join(args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return stdout, err
}
