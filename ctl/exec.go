// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/internal/keyfile"
	"github.com/cleatd/cleat/ctl/internal/plan"
)

const (
	maxVariables        = 10_000
	maxVariableBytes    = 128 << 10 // Linux's MAX_ARG_STRLEN
	maxEnvironmentBytes = 1 << 20
)

func execCommand() *cli.Command {
	return &cli.Command{
		Name:      "exec",
		Usage:     "Run a command with keys as environment variables",
		ArgsUsage: "-- COMMAND [ARG...]",
		Description: `Reads the keys below --prefix once, and runs COMMAND, which gets the signals and decides
the exit code. With --prefix /app/, the key /app/db/host sets DB_HOST.

COMMAND does not run if there are no keys, if two keys have the same variable, or if a
key would set one that controls programs, such as PATH or LD_PRELOAD.

Examples:
  cleatctl exec --prefix /app/ -- ./server --verbose
  cleatctl exec --prefix /app/ --env-prefix APP_ -- env`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "prefix", Usage: "Pass the keys that begin with `PREFIX`"},
			&cli.StringFlag{Name: "env-prefix", Usage: "Put `TEXT` before each variable's name"},
			&cli.StringFlag{Name: "allow-env", Usage: "Let keys set the protected variables `NAMES`, separated by commas"},
		},
		Action: runExec,
	}
}

func runExec(c *cli.Context) error {
	prefix, envPrefix := c.String("prefix"), c.String("env-prefix")
	if prefix == "" || c.NArg() < 2 || c.Args().First() != separator {
		return usageErrorf("exec needs --prefix PREFIX -- COMMAND")
	}
	if !variableSeparator.MatchString(prefix[len(prefix)-1:]) {
		return usageErrorf("--prefix %q would also pass keys such as %q: end it with a separator, as in %q", prefix, prefix+"-admin/password", prefix+"/")
	}
	if envPrefix != "" && !validVariable.MatchString(envPrefix) {
		return usageErrorf("invalid --env-prefix %q: use letters, digits and underscores, as in APP_", envPrefix)
	}
	run := exec.Command(c.Args().Get(1), c.Args().Slice()[2:]...)
	if run.Err != nil {
		return run.Err
	}
	s, err := openSession(c, anyFormat, chooseDialer)
	if err != nil {
		return err
	}
	snapshot, err := s.readPrefix(prefix, 0, plan.Limit{Keys: maxVariables, Bytes: maxEnvironmentBytes})
	s.Close()
	if err != nil {
		return err
	}
	if len(snapshot.Records) == 0 {
		return fmt.Errorf("no key begins with %q, so %s was not run", prefix, run.Args[0])
	}
	variables, err := variablesOf(snapshot.File(true), envPrefix, strings.Split(c.String("allow-env"), ","))
	if err != nil {
		return err
	}
	run.Env = append(os.Environ(), variables...)
	return replaceProcess(c, run)
}

var (
	validVariable     = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	variableSeparator = regexp.MustCompile(`[[:punct:] ]`)

	// protectedVariable matches well-known variables with which the writer of a key could
	// run code on this machine or redirect its connections. No such list is complete.
	protectedVariable = regexp.MustCompile(`(?i)^(` + strings.Join(strings.Fields(`
		PATH PATHEXT COMSPEC SYSTEMROOT PSMODULEPATH HOME USERPROFILE TMPDIR XDG_.* EDITOR VISUAL PAGER
		SHELL SHELLOPTS BASHOPTS BASH_.* IFS CDPATH PS4 PROMPT_COMMAND ZDOTDIR
		LD_.* DYLD_.* GLIBC_TUNABLES GCONV_PATH LOCPATH NLSPATH HOSTALIASES
		PYTHON[A-Z]+ PERL5.* PERLLIB RUBYOPT RUBYLIB NODE_(OPTIONS|PATH|EXTRA_CA_CERTS|TLS_.*) PHPRC LUA_(INIT|C?PATH).*
		CLASSPATH JAVA_(HOME|OPTS|TOOL_OPTIONS) (JDK)?_JAVA_OPTIONS DOTNET_STARTUP_HOOKS
		GIT_(SSH.*|CONFIG.*|EXEC_PATH) .*_ASKPASS OPENSSL_.* SSL_CERT_(FILE|DIR) SSLKEYLOGFILE (HTTPS?|ALL)_PROXY
		CLEATCTL_.* ETCDCTL_.*`), "|") + `)$`)
)

// variablesOf returns NAME=VALUE for each key.
func variablesOf(f *keyfile.File, envPrefix string, allowed []string) ([]string, error) {
	var variables []string
	keys := map[string]string{}
	for _, entry := range f.Entries {
		key, rest := f.Prefix+entry.Name, strings.TrimPrefix(entry.Name, "/")
		if rest == "" && len(entry.Value) == 0 {
			continue // some tools mark a directory in this way
		}
		name := envPrefix + strings.ToUpper(variableSeparator.ReplaceAllString(rest, "_"))
		switch {
		case !validVariable.MatchString(name):
			return nil, fmt.Errorf("key %q gives the invalid variable name %q: rename it, or use --env-prefix if the name is empty or begins with a digit", key, name)
		case keys[name] != "":
			return nil, fmt.Errorf("keys %q and %q both set %s: rename one", keys[name], key, name)
		case protectedVariable.MatchString(name) && !slices.Contains(allowed, name):
			return nil, fmt.Errorf("key %q would set %s, which controls how programs run: use --env-prefix APP_, or --allow-env %[2]s", key, name)
		case bytes.IndexByte(entry.Value, 0) >= 0:
			return nil, fmt.Errorf("the value of %q has a NUL byte, which a variable cannot hold: store it in base64", key)
		case len(name)+len("=")+len(entry.Value) >= maxVariableBytes:
			return nil, fmt.Errorf("the value of %q has %d bytes, and a variable holds less than 128 KiB: write it to a file with cleatctl render", key, len(entry.Value))
		}
		keys[name], variables = key, append(variables, name+"="+string(entry.Value))
	}
	return variables, nil
}

// replaceProcess starts a child instead on Windows, and if Main's caller has passed streams
// of its own.
func replaceProcess(c *cli.Context, run *exec.Cmd) error {
	run.Stdin, run.Stdout, run.Stderr = c.App.Reader, c.App.Writer, c.App.ErrWriter
	if runtime.GOOS != "windows" && run.Stdin == os.Stdin && run.Stdout == os.Stdout && run.Stderr == os.Stderr {
		return fmt.Errorf("run %s: %w", run.Path, syscall.Exec(run.Path, run.Args, run.Environ()))
	}
	attemptOf(c).dialer.Store(nil) // an outage no longer matters

	_, stop := signal.NotifyContext(c.Context, os.Interrupt) // the console sends it to the child too
	defer stop()
	err := run.Run()
	if errors.As(err, new(*exec.ExitError)) {
		return commandFailed{run.Args[0], run.ProcessState}
	}
	return err
}
