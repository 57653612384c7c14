// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatd/cleat/admin"
)

// DefaultConfigFile is where the packages install the settings.
const DefaultConfigFile = "/etc/cleat/cleatd.toml"

// configuration lets cleatd check the settings of the running member, or those
// that it would start with.
func (e *examination) configuration(ctx context.Context) {
	if e.Cleatd == "" {
		e.add(Skipped, "configuration", "", "the program cleatd, which checks the settings, was not found")
		return
	}
	args, environ, from := e.commandLine()
	run := exec.CommandContext(ctx, e.Cleatd, append([]string{"check", "--json"}, args...)...)
	run.Env = environ
	var stdout, stderr bytes.Buffer
	run.Stdout, run.Stderr = &stdout, &stderr
	err := run.Run()
	file := configFile(args, environ)
	check := "cleatd check"
	if file != "" {
		check += " --config " + file // it reads no file by default
	}
	problems := e.configurationWarnings(stderr.String(), check)
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		if len(problems) == 0 {
			problems = []string{exit.String()}
		}
		more := ""
		if n := len(problems) - 1; n > 0 {
			more = fmt.Sprintf(" (and %d more, which %s lists)", n, check)
		}
		e.add(Fault, "configuration", "fix that, then verify it with "+check, "cleatd rejects its settings (%s): %s%s", from, problems[0], more)
		return
	}
	if err == nil {
		err = json.Unmarshal(stdout.Bytes(), &e.settings)
	}
	if err != nil {
		e.add(Skipped, "configuration", "", "%s does not report its settings: %v; it may be older than cleatctl", e.Cleatd, err)
		return
	}
	if e.dataDir == "" {
		e.dataDir = e.settings["data-dir"]
	}
	e.add(OK, "configuration", "", "the settings are valid (%s)", from)
	e.configFileModes(configFile(args, nil))
}

// configurationWarnings adds the warnings that cleatd check printed, unless the member
// reports them too, and returns the other lines.
func (e *examination) configurationWarnings(printed, check string) (problems []string) {
	for line := range strings.Lines(printed) {
		line = strings.TrimPrefix(strings.TrimSpace(line), "cleatd: ")
		if warning, is := strings.CutPrefix(line, "warning: "); is {
			what, next, _ := strings.Cut(warning, "; ")
			if !slices.ContainsFunc(e.Status.GetNotices(), func(n *admin.Notice) bool { return n.GetWhat() == what }) {
				e.add(Warning, "configuration", cmp.Or(next, "see "+check), "%s", what)
			}
		} else if line != "" {
			problems = append(problems, line)
		}
	}
	return problems
}

// configFile returns "" if cleatd reads no file. The last flag overrides the others.
func configFile(args, environ []string) string {
	for at, arg := range slices.Backward(args) {
		if strings.HasPrefix(arg, "--config") {
			_, path, attached := strings.Cut(arg, "=")
			if !attached && at+1 < len(args) {
				path = args[at+1]
			}
			return path
		}
	}
	for _, pair := range environ {
		if path, is := strings.CutPrefix(pair, "CLEATD_CONFIG="); is {
			return path
		}
	}
	return ""
}

// configFileModes also checks conf.d itself, because whoever can add a file there can change any setting.
func (e *examination) configFileModes(file string) {
	if file == "" {
		return
	}
	for _, path := range append([]string{file, dropInDir(file)}, dropIns(file)...) {
		// A drop-in may be a link to /dev/null.
		if info, err := os.Stat(path); err == nil && info.Mode()&fs.ModeDevice == 0 && info.Mode().Perm()&0o022 != 0 {
			e.add(Warning, "configuration", "chmod go-w "+path, "other users can change %s (mode %04o)", path, info.Mode().Perm())
		}
	}
}

func dropInDir(file string) string { return filepath.Join(filepath.Dir(file), "conf.d") }

// dropIns returns the files that cleatd reads after this one.
func dropIns(file string) (paths []string) {
	entries, _ := os.ReadDir(dropInDir(file)) // cleatd check reports it
	for _, entry := range entries {
		if name := entry.Name(); filepath.Ext(name) == ".toml" && name[0] != '.' {
			paths = append(paths, filepath.Join(dropInDir(file), name))
		}
	}
	return paths
}

// commandLine returns the arguments and environment that the member was started
// with, or would be, and their origin. Only root can read another user's
// environment.
func (e *examination) commandLine() (args, environ []string, from string) {
	own := slices.DeleteFunc(os.Environ(), func(pair string) bool { return strings.HasPrefix(pair, "CLEATD_") }) // meant for a cleatd that this shell starts
	if e.ConfigFile != "" {
		return []string{"--config", e.ConfigFile}, own, e.ConfigFile
	}
	if e.pid > 0 {
		line, err := os.ReadFile(e.proc("cmdline"))
		words := strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00")
		if environ, unread := os.ReadFile(e.proc("environ")); err == nil && unread == nil {
			return words[1:], strings.Split(strings.TrimSuffix(string(environ), "\x00"), "\x00"), fmt.Sprintf("from process %d", e.pid)
		}
	}
	if _, err := os.Stat(DefaultConfigFile); !errors.Is(err, fs.ErrNotExist) || len(dropIns(DefaultConfigFile)) > 0 {
		return []string{"--config", DefaultConfigFile}, own, DefaultConfigFile
	}
	return nil, own, "defaults, as " + DefaultConfigFile + " does not exist"
}

func (e *examination) proc(name string) string {
	return filepath.Join(e.root, "proc", fmt.Sprint(e.pid), name)
}
