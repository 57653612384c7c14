// SPDX-License-Identifier: Apache-2.0

package command

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/accept"
)

// This file reads the command line of a cleatd that was started under the name etcd, as
// test rigs do. A trial is one member that serves clients in plaintext.
//
// The invariant: a command line is a trial only if all of it is understood, and asks for
// neither TLS, nor other members, nor an address that other machines reach. No host name is
// ever resolved. Every other command line is left to cleatd, as under its own name, unless
// cleatd would ignore the variable that rules out the trial.
//
// Neighbours: trial_flags.go runs the trial, package listen opens its addresses, and datadir keeps
// it from the data of regular members.

var (
	// errNotTrial means that a command line is meant for cleatd itself.
	errNotTrial = errors.New("trial: the command line is cleatd's")
	// errTrialVariable means that a variable of etcd rules out a trial. cleatd must not start in
	// its place: it would ignore the variable, and create a regular member that nobody asked for.
	errTrialVariable = errors.New("cannot run as a trial under the name etcd")
)

// trial is an accepted command line.
type trial struct {
	Help, Version bool // print that and exit; the other fields are empty then

	Addresses []net.Addr // for clients: Unix sockets, and TCP addresses on loopback
	Wildcards []string   // the URLs whose host was replaced by 127.0.0.1
	Ignored   []string   // the given flags that have no effect

	values map[string]string // by flag; none is empty
}

// parseTrial reads etcd's flags, without the program's name, and its ETCD_* variables, which the
// flags override. An error other than ErrRegular says why this cannot be a trial.
func parseTrial(args, environ []string) (*trial, error) {
	values, err := parseFlags(args)
	if err != nil {
		return nil, err
	}
	t := &trial{Help: values["help"] == "true" || values["h"] == "true", Version: values["version"] == "true", values: values}
	if t.Help || t.Version {
		return t, nil
	}
	if isRegular(values, environ) {
		return nil, errNotTrial
	}
	if err := addVariables(values, environ); err != nil {
		return nil, err
	}
	maps.DeleteFunc(values, func(_, value string) bool { return value == "" })
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if err := checkAlone(name, values[name]); err != nil {
			return nil, fmt.Errorf("--%s: %w", name, err)
		}
		if slices.Contains(ignoredValues, name) || slices.Contains(ignoredSwitches, name) {
			t.Ignored = append(t.Ignored, "--"+name)
		}
	}
	for text := range strings.SplitSeq(cmp.Or(values[listenFlag], defaultURL), ",") {
		address, wildcard, _ := parseURL(text) // checkAlone has accepted it
		if wildcard {
			t.Wildcards = append(t.Wildcards, text)
		}
		if !slices.ContainsFunc(t.Addresses, func(a net.Addr) bool { return a.String() == address.String() }) {
			t.Addresses = append(t.Addresses, address)
		}
	}
	return t, nil
}

// parseFlags returns the given flags by their names without the prefix experimental-.
func parseFlags(args []string) (map[string]string, error) {
	values, set := map[string]string{}, flag.NewFlagSet("", flag.ContinueOnError)
	set.SetOutput(io.Discard)
	for _, name := range slices.Concat(accepted, []string{"help", "h", "version"}) {
		define := set.Func
		if !slices.Contains(accepted, name) || slices.Contains(ignoredSwitches, name) {
			define = set.BoolFunc
		}
		store := func(value string) error { values[name] = value; return nil }
		define(name, "", store)
		define("experimental-"+name, "", store)
	}
	err := set.Parse(args)
	if err == nil && set.NArg() == 0 {
		return values, nil
	}
	// Package flag reports an unknown flag only as text.
	if name, unknown := strings.CutPrefix(fmt.Sprint(err), "flag provided but not defined: -"); unknown && (onlyEtcdHas(name) || hasEtcdFlag(values)) {
		return nil, fmt.Errorf("--%s is not supported", name)
	}
	return nil, errNotTrial // cleatd has a command or a flag of that name, or reports the mistake
}

// isRegular reports whether cleatd accepts the flags too, and has been set up here: by its
// variables, or by a member or an agent in the data directory that it would use. Such a
// service must not turn into a trial. The default directory counts only for its owner, so
// that root does not start the packaged member by typing etcd.
func isRegular(flags map[string]string, environ []string) bool {
	if hasEtcdFlag(flags) {
		return false
	}
	if slices.ContainsFunc(environ, configuresCleatd) {
		return true
	}
	if dir, given := flags["data-dir"]; given {
		return filepath.IsAbs(dir) && datadir.HasRegularData(dir)
	}
	dir := settings.Default().DataDir
	info, err := os.Stat(filepath.Join(dir, "LOCK"))
	return err == nil && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() && datadir.HasRegularData(dir)
}

// configuresCleatd reports whether a variable has a setting, or sockets or credentials that
// systemd has passed to cleatd. A test inherits those of the service that runs it, too.
func configuresCleatd(pair string) bool {
	switch name, value, _ := strings.Cut(pair, "="); {
	case value == "":
		return false
	case name == "LISTEN_PID":
		return value == strconv.Itoa(os.Getpid())
	case name == "CREDENTIALS_DIRECTORY":
		return credential.AnyIn(value)
	default:
		return name == "CLEATD_CONFIG" || slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Env() == name })
	}
}

func hasEtcdFlag(flags map[string]string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(flags)), onlyEtcdHas)
}

func onlyEtcdHas(name string) bool {
	return settings.EtcdFlagAdvice(name) != "" && !slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Name == name })
}

// addVariables refuses a variable as it would its flag: ignoring ETCD_CERT_FILE would
// serve in plaintext what was meant for TLS.
func addVariables(values map[string]string, environ []string) error {
	for _, pair := range environ {
		if len(settings.EtcdVariables([]string{pair})) == 0 {
			continue
		}
		variable, value, _ := strings.Cut(pair, "=")
		name := strings.TrimPrefix(settings.EtcdFlagName(variable), "experimental-")
		if !slices.Contains(accepted, name) {
			return fmt.Errorf("%w: %s is not supported; unset it, or start a regular member as cleatd: %s", errTrialVariable, variable, settings.EtcdFlagAdvice(variable))
		}
		if _, given := values[name]; given {
			continue
		}
		if err := checkAlone(name, value); err != nil {
			return fmt.Errorf("%w: %s: %w; unset it, or start a regular member as cleatd: %s", errTrialVariable, variable, err, settings.EtcdFlagAdvice(variable))
		}
		values[name] = value
	}
	return nil
}

// checkAlone refuses a flag that refers to other members or to other machines.
func checkAlone(name, value string) error {
	if settings.EtcdFlagJoins(name, value) {
		return fmt.Errorf("%q refers to other members", value)
	}
	if !strings.HasSuffix(name, "-urls") && name != "initial-cluster" {
		return nil
	}
	for text := range strings.SplitSeq(value, ",") {
		if name == "initial-cluster" {
			_, text, _ = strings.Cut(text, "=")
		}
		if _, _, err := parseURL(text); err != nil {
			return err
		}
	}
	return nil
}

// parseURL returns the address of a Unix socket or one on loopback, which also replaces a
// wildcard address.
func parseURL(text string) (address net.Addr, wildcard bool, err error) {
	u, err := url.Parse(strings.TrimSpace(text))
	if err == nil && u.Scheme == "unix" && u.User == nil && u.Host+u.Path != "" {
		return &net.UnixAddr{Net: "unix", Name: u.Host + u.Path}, false, nil // as in etcd, unix://localhost:1 is a file's name
	}
	if err != nil || u.Scheme != "http" || u.User != nil || strings.Trim(u.Path, "/") != "" {
		return nil, false, fmt.Errorf("%q is neither http://HOST:PORT nor unix://PATH", text)
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	if err != nil {
		return nil, false, fmt.Errorf("%q has no port between 0 and 65535", text)
	}
	ip := accept.HostIP(strings.ToLower(u.Host))
	wildcard = u.Hostname() == "" || ip.IsUnspecified()
	if wildcard {
		ip = net.IPv4(127, 0, 0, 1)
	}
	if !ip.IsLoopback() {
		return nil, false, fmt.Errorf("%q is neither localhost nor a loopback address", text)
	}
	return &net.TCPAddr{IP: ip, Port: int(port)}, wildcard, nil
}
