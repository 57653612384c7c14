// SPDX-License-Identifier: Apache-2.0

package files

import (
	"context"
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

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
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
the exit code. With --prefix /app/, the key /app/db/host sets DB_HOST. The variables of a
later --prefix override those of an earlier one.

COMMAND does not run if a prefix has no keys, if two of its keys have the same variable,
or if a key would set one that controls programs, such as PATH or LD_PRELOAD.

Examples:
  cleatctl exec --prefix /app/ -- ./server --verbose
  cleatctl exec --prefix /shared/ --prefix /app/ --env-prefix APP_ -- env`,
		Flags: []cli.Flag{
			&cli.StringSliceFlag{Name: "prefix", KeepSpace: true, Usage: "Pass the keys that begin with `PREFIX`"},
			cmdline.RawPrefixFlag(),
			&cli.StringFlag{Name: "env-prefix", Usage: "Put `TEXT` before each variable's name"},
			&cli.StringSliceFlag{Name: "allow-env", Usage: "Let keys set the protected variables `NAMES`, separated by commas"},
		},
		Action: runExec,
	}
}

func runExec(c *cli.Context) error {
	prefixes, envPrefix := c.StringSlice("prefix"), c.String("env-prefix")
	if len(prefixes) == 0 || slices.Contains(prefixes, "") || c.NArg() < 2 || c.Args().First() != cmdline.Separator {
		return cmdline.Errorf("exec needs --prefix PREFIX -- COMMAND")
	}
	if envPrefix != "" && !keyfile.IsVariable(envPrefix) {
		return cmdline.Errorf("invalid --env-prefix %q: use letters, digits and underscores, as in APP_", envPrefix)
	}
	run := exec.Command(c.Args().Get(1), c.Args().Slice()[2:]...)
	if run.Err != nil {
		return run.Err
	}
	var variables []keyfile.Variable
	err := connect.WithConnection(c, output.AnyFormat, connect.Choose, func(_ context.Context, s *connect.Session) (err error) {
		variables, err = readVariables(s, prefixes, envPrefix)
		return err
	})
	if err != nil {
		return err
	}
	allowed := cmdline.SplitList(cmdline.CommaList(c, "allow-env"))
	run.Env = os.Environ()
	for _, v := range variables {
		switch {
		case protectedVariable.MatchString(v.Name) && !slices.Contains(allowed, v.Name):
			return fmt.Errorf("key %q would set %s, which controls how programs run: use --env-prefix APP_, or --allow-env %[2]s", v.Key, v.Name)
		case len(v.Name)+len("=")+len(v.Value) >= maxVariableBytes:
			return fmt.Errorf("the value of %q has %d bytes, and a variable holds less than 128 KiB: write it to a file with cleatctl render", v.Key, len(v.Value))
		}
		run.Env = append(run.Env, v.Name+"="+v.Value) // the last one of a name counts
	}
	return replaceProcess(c, run)
}

// readVariables reads all prefixes at one revision.
func readVariables(s *connect.Session, prefixes []string, envPrefix string) (all []keyfile.Variable, err error) {
	var revision int64
	for _, prefix := range prefixes {
		snapshot, err := readPrefix(s, prefix, revision, plan.Limit{Keys: maxVariables, Bytes: maxEnvironmentBytes})
		if err != nil {
			return nil, err
		}
		revision = snapshot.Revision
		if len(snapshot.Records) == 0 {
			return nil, fmt.Errorf("no key begins with %q, so %s was not run%s",
				prefix, s.CLI.Args().Get(1), suggestPrefix(s, prefix))
		}
		for _, record := range snapshot.Records {
			if err := plan.CheckKey(prefix, string(record.Key)); err != nil && !snapshot.Raw {
				return nil, err
			}
		}
		variables, err := snapshot.File(true).Variables(envPrefix)
		if err != nil {
			return nil, err
		}
		if len(variables) == 0 {
			terminal.Note(s.CLI, "%q sets no variable: it has only an empty key that marks the directory", prefix)
		}
		all = append(all, variables...)
	}
	return all, nil
}

// protectedVariable matches well-known variables with which the writer of a key could
// run code on this machine or redirect its connections. No such list is complete.
var protectedVariable = regexp.MustCompile(`(?i)^(` + strings.Join(strings.Fields(`
	PATH PATHEXT COMSPEC SYSTEMROOT PSMODULEPATH HOME USERPROFILE TMPDIR XDG_.* EDITOR VISUAL PAGER
	SHELL SHELLOPTS BASHOPTS BASH_.* IFS CDPATH PS4 PROMPT_COMMAND ZDOTDIR
	LD_.* DYLD_.* GLIBC_TUNABLES GCONV_PATH LOCPATH NLSPATH HOSTALIASES
	PYTHON[A-Z]+ PERL5.* PERLLIB RUBYOPT RUBYLIB NODE_(OPTIONS|PATH|EXTRA_CA_CERTS|TLS_.*) PHPRC LUA_(INIT|C?PATH).*
	CLASSPATH JAVA_(HOME|OPTS|TOOL_OPTIONS) (JDK)?_JAVA_OPTIONS DOTNET_STARTUP_HOOKS
	GIT_(SSH.*|CONFIG.*|EXEC_PATH) .*_ASKPASS OPENSSL_.* SSL_CERT_(FILE|DIR) SSLKEYLOGFILE (HTTPS?|ALL)_PROXY
	CLEATCTL_.* ETCDCTL_.*`), "|") + `)$`)

// replaceProcess starts a child instead on Windows, and if Main's caller has passed streams
// of its own.
func replaceProcess(c *cli.Context, run *exec.Cmd) error {
	run.Stdin, run.Stdout, run.Stderr = c.App.Reader, c.App.Writer, c.App.ErrWriter
	if runtime.GOOS != "windows" && run.Stdin == os.Stdin && run.Stdout == os.Stdout && run.Stderr == os.Stderr {
		return fmt.Errorf("run %s: %w", run.Path, syscall.Exec(run.Path, run.Args, run.Environ()))
	}
	connect.ForgetCluster(c)

	_, stop := signal.NotifyContext(c.Context, os.Interrupt) // the console sends it to the child too
	defer stop()
	err := run.Run()
	if errors.As(err, new(*exec.ExitError)) {
		return cmdline.ChildFailed{Command: run.Args[0], State: run.ProcessState}
	}
	return err
}
