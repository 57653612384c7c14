// SPDX-License-Identifier: Apache-2.0

// Package command is the command line of cleatd. It turns flags into settings, and an
// error into one line and an exit code: 2 if only the administrator can fix it, else 1.
//
// Package daemon does everything else. The package is separate from cmd/cleatd because
// tools/manual writes the manual from the same help texts.
package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/buildinfo"
)

// Build identifies the program.
type Build struct{ Version, Commit string }

// Main runs a command line, whose first element is the name of the program, and
// returns the exit code. Under the name etcd it may run a trial; see trial_flags.go.
func (b Build) Main(args []string, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	signal.Ignore(syscall.SIGPIPE) // or a write to standard error kills the process once its reader has exited
	syscall.Umask(0o077)           // for the files that libraries create
	switch t, err := asTrial(args, stderr); {
	case err != nil:
		return exitCode(stderr, err)
	case t != nil:
		return exitCode(stderr, b.runTrial(ctx, t))
	}
	app := b.App()
	args = argumentsLast(commandFirst(app, args))
	overridden := overriddenFlags(args)
	if err := checkRepeatedLists(overridden); err != nil {
		return exitCode(stderr, err)
	}
	app.Metadata = map[string]any{overriddenKey: overridden} // a member waits for its own logger, which never blocks
	if len(overridden) > 0 && app.Command(args[1]) != nil {
		fmt.Fprintf(stderr, "%s%s: %s; %s\n", warningPrefix, strings.Join(overridden, ", "), repeatWarning, repeatAdvice)
	}
	return exitCode(stderr, app.RunContext(ctx, args))
}

// exitCode also prints the error.
func exitCode(stderr io.Writer, err error) int {
	if err == nil {
		return 0
	}
	printError(stderr, err)
	if errors.Is(err, daemon.ErrConfig) {
		return 2
	}
	return 1
}

// App returns the command line with all commands.
func (b Build) App() *cli.App {
	app := &cli.App{
		Name: "cleatd", Usage: "Run a member of a cleat cluster",
		Version:         buildinfo.Describe(b.Version, b.Commit),
		HideHelpCommand: true, ArgsUsage: " ", Flags: runFlags(), Before: disableCoreDumps, Action: b.run,
		Commands:     []*cli.Command{checkCommand(), reloadCommand(), b.recoverCommand(), b.restoreCommand(), b.joinCommand(), salvageCommand()},
		OnUsageError: usageError,
	}
	addHelp(app)
	return app
}

// commandFirst moves flags that stand before a command behind it, because the library
// would not hand them to the command: cleatd --config FILE check would check the
// defaults. It also accepts help and version as words.
func commandFirst(app *cli.App, args []string) []string {
	at := 1
	for at < len(args) && strings.HasPrefix(args[at], "-") && args[at] != "--" {
		if name := strings.TrimLeft(args[at], "-"); !strings.Contains(name, "=") && !slices.Contains([]string{initFlag, "help", "h", "version", "v"}, name) {
			at++ // all other flags take a value
		}
		at++
	}
	if at >= len(args) {
		return args
	}
	before, word, after := args[1:at], args[at], args[at+1:]
	switch {
	case word == "help" || word == "version" && len(after) == 0:
		return slices.Concat(args[:1], after, []string{"--" + word})
	case app.Command(word) != nil:
		return slices.Concat(args[:1], []string{word}, before, after)
	}
	return args
}

// switches are the flags without a value.
var switches = []string{
	compactFlag, skipHashFlag, jsonFlag, forceFlag, ignoreBackupFlag, discardFlag, yesFlag, noWaitFlag, initFlag,
	"help", "h", "version", "v",
}

// overriddenFlags returns the flags that are repeated with another value. The last one
// counts, as in etcd: units and charts append overrides.
func overriddenFlags(args []string) (overridden []string) {
	values := map[string]string{}
	for i := 1; i < len(args) && args[i] != "--"; i++ {
		name, value, attached := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		if !strings.HasPrefix(args[i], "-") || slices.Contains(switches, name) || !attached && i+1 == len(args) {
			continue
		}
		if !attached {
			i++
			value = args[i]
		}
		if before := values[name]; before != "" && before != value && !slices.Contains(overridden, "--"+name) {
			overridden = append(overridden, "--"+name)
		}
		values[name] = value
	}
	return overridden
}

// checkRepeatedLists refuses an overridden flag that may have been meant to add to a list.
// Neither reading is safe: the last value alone drops a denied network, a recipient or a
// revocation list, and all values together widen what a later flag was to narrow.
func checkRepeatedLists(overridden []string) error {
	for _, s := range settings.All() {
		switch {
		case !slices.Contains(overridden, "--"+s.Name):
		case s.IsList():
			return settings.Refusef("flag --%s is repeated; pass it once, with commas between the items", s.Name)
		case s.Name == "client-crl-file":
			return settings.Refusef("flag --%s is repeated; pass it once, and put all lists into that file", s.Name)
		}
	}
	return nil
}

const (
	overriddenKey = "overridden"
	repeatWarning = "only the last value of a repeated flag is used"
	repeatAdvice  = "pass it once"
)

// disableCoreDumps runs before every command, because restore has the cluster
// key in memory too.
func disableCoreDumps(*cli.Context) error {
	if err := daemon.DisableCoreDumps(); err != nil {
		daemon.NewLogger(os.Stderr, new(slog.LevelVar)).Warn("cannot disable core dumps, which may contain private keys", "cause", err)
	}
	return nil
}
