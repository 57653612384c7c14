// SPDX-License-Identifier: Apache-2.0

package command

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/durable"
)

const (
	listenFlag = "listen-client-urls"
	defaultURL = "http://localhost:2379"
	socketName = "cleat.sock"
)

// The flags of etcd that a trial accepts.
var (
	translated = []string{"name", "data-dir", listenFlag, "log-level", "election-timeout", "watch-progress-notify-interval"}
	sameName   = strings.Fields(`quota-backend-bytes max-request-bytes max-txn-ops auto-compaction-mode auto-compaction-retention
		grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout auth-token auth-token-ttl bcrypt-cost
		distributed-tracing-address distributed-tracing-sampling-rate`)
	ignoredValues = strings.Fields(`advertise-client-urls listen-peer-urls initial-advertise-peer-urls initial-cluster initial-cluster-state
		initial-cluster-token heartbeat-interval snapshot-count logger log-outputs log-format metrics max-wals max-snapshots
		backend-batch-limit backend-batch-interval`)
	ignoredSwitches = []string{"unsafe-no-fsync", "enable-distributed-tracing", "enable-grpc-gateway", "enable-pprof", "strict-reconfig-check", "debug"}

	accepted = slices.Concat(translated, sameName, ignoredValues, ignoredSwitches)
)

// trialUsage returns the help. envtest looks in it for lines that begin with a flag.
func trialUsage() string {
	list := func(names []string) string { return "  --" + strings.Join(names, "\n  --") + "\n" }
	return `Under the name etcd, cleatd runs one member for tests: in plaintext, on loopback only.
By default it listens on ` + defaultURL + ` and keeps its data in ./default.etcd.
Any other command line is cleatd's; "etcd help" describes it.

Flags of etcd that apply, also as ETCD_* variables:
` + list(slices.Concat(translated, sameName)) + `
Flags of etcd that are accepted and have no effect:
` + list(slices.Concat(ignoredValues, ignoredSwitches))
}

// Config returns the member's settings, which depend on no file and no variable of cleatd.
// Errors of a value wrap settings.ErrConfig.
func (t *trial) Config() (settings.Config, error) {
	name := cmp.Or(t.values["name"], "default")
	dir, err := filepath.Abs(cmp.Or(t.values["data-dir"], name+".etcd"))
	if err != nil {
		return settings.Config{}, datadir.SettingError("data-dir", err)
	}
	flags := map[string]string{
		"name": settings.MemberName(name), "data-dir": dir,
		"reserve-bytes":             "0", // and so no ballast: a nearly full disk still has room for a test
		"auto-compaction-retention": "0", // etcd's default
		"administrators":            settings.AnyAdministrator,
	}
	for flag, value := range t.values {
		switch _, notNumber := strconv.Atoi(value); {
		case flag == "log-level" && slices.Contains([]string{"dpanic", "panic", "fatal"}, value):
			flags[flag] = "error"
		case flag == "election-timeout" && notNumber == nil:
			flags[flag] = value + "ms"
		case flag == "watch-progress-notify-interval":
			flags["watch-progress-interval"] = value
		case flag == "log-level", flag == "election-timeout", slices.Contains(sameName, flag):
			flags[flag] = value
		}
	}
	config, err := settings.Load("", nil, flags)
	if err == nil {
		config.Socket, err = socketIn(dir)
	}
	return config, err
}

// socketIn returns a path of the Unix socket in the data directory. If the plain one is too
// long for the kernel, it creates the directory and returns a path through a descriptor of
// it, which stays open until the process exits.
func socketIn(dir string) (string, error) {
	if path := filepath.Join(dir, socketName); len(path) < len(syscall.RawSockaddrUnix{}.Path) {
		return path, nil
	}
	if err := durable.MkdirAll(dir); err != nil {
		return "", datadir.SettingError("data-dir", err)
	}
	fd, err := syscall.Open(dir, syscall.O_DIRECTORY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return "", datadir.SettingError("data-dir", &os.PathError{Op: "open", Path: dir, Err: err})
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", fd, socketName), nil
}
