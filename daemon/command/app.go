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
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/etcdflags"
)

// Build identifies the program.
type Build struct{ Version, Commit string }

// Main runs a command line, whose first element is the name of the program, and
// returns the exit code.
func (b Build) Main(args []string, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	signal.Ignore(syscall.SIGPIPE) // or a write to standard error kills the process once its reader has exited
	syscall.Umask(0o077)           // for the files that libraries create
	app := b.App()
	args, overridden := mergeRepeated(argumentsLast(commandFirst(app, args)))
	app.Metadata = map[string]any{overriddenKey: overridden}
	err := app.RunContext(ctx, args)
	if err == nil {
		return 0
	}
	daemon.PrintError(stderr, err)
	if errors.Is(err, daemon.ErrConfig) {
		return 2
	}
	return 1
}

// App returns the command line with all commands.
func (b Build) App() *cli.App {
	return &cli.App{
		Name: "cleatd", Usage: "run a member of a cleat cluster",
		Version:         fmt.Sprintf("%s (commit %s, %s)", b.Version, b.Commit, runtime.Version()),
		HideHelpCommand: true, ArgsUsage: " ", Flags: flags(), Before: prepare, Action: b.run,
		Commands:     []*cli.Command{checkCommand(), reloadCommand(), b.recoverCommand(), b.restoreCommand()},
		OnUsageError: usageError,
	}
}

// commandFirst moves flags that stand before a command behind it, because the library
// would not hand them to the command: cleatd --config FILE check would check the
// defaults. It also accepts help and version as words.
func commandFirst(app *cli.App, args []string) []string {
	at := 1
	for at < len(args) && strings.HasPrefix(args[at], "-") && args[at] != "--" {
		if name := strings.TrimLeft(args[at], "-"); !strings.Contains(name, "=") && !slices.Contains([]string{"help", "h", "version", "v"}, name) {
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
var switches = []string{compactFlag, skipHashFlag, jsonFlag, forceFlag, "help", "h", "version", "v"}

// mergeRepeated makes the values of a list setting accumulate; an empty one clears it. Of
// other flags the last value counts, as in etcd: units and charts append overrides, and
// a refusal would keep the member down. It returns these flags for logOverridden.
func mergeRepeated(args []string) (merged, overridden []string) {
	merged, values := slices.Clone(args), map[string]string{}
	for i := 1; i < len(args) && args[i] != "--"; i++ {
		name, value, attached := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		if !strings.HasPrefix(args[i], "-") || slices.Contains(switches, name) || !attached && i+1 == len(args) {
			continue
		}
		if !attached {
			i++
			value = args[i]
		}
		isList := slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Name == name && s.TOML(new(settings.Config)) == "[]" })
		switch before, repeated := values[name]; {
		case isList && before != "" && value != "":
			merged[i], value = strings.TrimSuffix(args[i], value)+before+","+value, before+","+value
		case repeated && before != "" && before != value:
			overridden = append(overridden, "--"+name)
		}
		values[name] = value
	}
	return merged, overridden
}

const overriddenKey = "overridden"

func logOverridden(c *cli.Context, log *slog.Logger) {
	if flags, _ := c.App.Metadata[overriddenKey].([]string); len(flags) > 0 {
		log.Warn("flags are repeated: only the last value of each is used", "flags", flags)
	}
}

// prepare runs before every command. It disables core dumps for all, because restore
// has the cluster key in memory too.
func prepare(c *cli.Context) error {
	log := daemon.NewLogger(os.Stderr, new(slog.LevelVar))
	if err := daemon.DisableCoreDumps(); err != nil {
		log.Warn("cannot disable core dumps, which may contain private keys", "cause", err)
	}
	if c.Args().Present() { // a member waits for its own logger, which never blocks
		logOverridden(c, log)
	}
	return nil
}

// usageError names the replacement of a flag of etcd. Package flag reports an unknown
// flag only as text.
func usageError(_ *cli.Context, err error, _ bool) error {
	name, unknown := strings.CutPrefix(err.Error(), "flag provided but not defined: -")
	isSetting := slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Name == name })
	if advice := etcdflags.Advice(name); unknown && advice != "" && !isSetting {
		return fmt.Errorf("%w: --%s is a flag of etcd; %s (docs/reference/etcd-settings.md lists all)", daemon.ErrConfig, name, advice)
	}
	return fmt.Errorf("%w: %v", daemon.ErrConfig, err)
}
