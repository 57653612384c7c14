// SPDX-License-Identifier: Apache-2.0

package command

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/grpclog"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/usertext"
)

// flags returns a flag for every setting. All take text, because package
// settings parses the values of every source in the same way.
func flags() []cli.Flag {
	list := []cli.Flag{configFlag()}
	for _, s := range settings.All() {
		list = append(list, &cli.StringFlag{Name: s.Name, Usage: s.Usage, Category: settingCategory})
	}
	return list
}

const initFlag = "init-if-empty"

// runFlags returns the flags of cleatd itself. initFlag is no setting: a file outlives the data
// directory, and would found a cluster again on a machine that has lost its disk.
func runFlags() []cli.Flag {
	return slices.Insert(flags(), 1, cli.Flag(&cli.BoolFlag{
		Name: initFlag, DisableDefaultText: true,
		Usage: "Create a cluster for throwaway data, unless there is one or a token to join one [$" + settings.InitVariable + "]",
	}))
}

// initIfEmpty reads the flag, or else its variable.
func initIfEmpty(c *cli.Context) (bool, error) {
	text := os.Getenv(settings.InitVariable)
	if c.IsSet(initFlag) || text == "" {
		return c.Bool(initFlag), nil
	}
	on, err := strconv.ParseBool(usertext.Word(text))
	if err != nil {
		return false, fmt.Errorf("%w: variable %s: %q is neither true nor false", daemon.ErrConfig, settings.InitVariable, text)
	}
	return on, nil
}

// withSettings returns a command's own flags, followed by those of the settings.
func withSettings(own ...cli.Flag) []cli.Flag { return append(own, flags()...) }

func configFlag() cli.Flag {
	return &cli.StringFlag{Name: "config", EnvVars: []string{"CLEATD_CONFIG"}, Usage: "Read settings from `FILE` (TOML)", Action: refuseEmpty("config")}
}

// refuseEmpty refuses an empty value, which is usually an unset variable in a script.
// An empty CLEATD_CONFIG, which the library reports as the flag, counts as unset.
func refuseEmpty(flag string) func(*cli.Context, string) error {
	return func(_ *cli.Context, value string) error {
		if variable, set := os.LookupEnv("CLEATD_CONFIG"); value == "" && (flag != "config" || !set || variable != "") {
			return fmt.Errorf("%w: flag --%s is empty; name a file, or omit the flag", daemon.ErrConfig, flag)
		}
		return nil
	}
}

func load(c *cli.Context) (settings.Config, error) {
	return settings.Load(c.String("config"), os.Environ(), givenFlags(c))
}

func (b Build) options(config settings.Config, logLevel slog.Level) daemon.Options {
	level := new(slog.LevelVar)
	level.Set(logLevel)
	return daemon.Options{Config: config, Level: level, Logger: daemon.NewLogger(os.Stderr, level), Version: b.Version}
}

func givenFlags(c *cli.Context) map[string]string {
	values := make(map[string]string)
	for _, s := range settings.All() {
		if c.IsSet(s.Name) {
			values[s.Name] = c.String(s.Name)
		}
	}
	return values
}

func logEtcdVariables(log *slog.Logger, environ []string) {
	for _, name := range settings.EtcdVariables(environ) {
		log.Warn("variable of etcd ignored", "variable", name, "advice", variableAdvice(name))
	}
}

// variableAdvice says what replaces a variable of etcd, with cleatd's variable if it has
// the same name.
func variableAdvice(name string) string {
	for _, s := range settings.All() {
		if s.Env() == "CLEATD_"+strings.TrimPrefix(name, "ETCD_") {
			return fmt.Sprintf("%s (%s)", settings.EtcdFlagAdvice(name), s.Env())
		}
	}
	return settings.EtcdFlagAdvice(name)
}

func logChangedName(log *slog.Logger, host, name string) {
	if changedName(host, name) {
		log.Warn("the host name cannot be a member's name; to choose another, set name", "host", host, "name", name)
	}
}

func changedName(host, name string) bool { return name != host && name == settings.MemberName(host) }

// redirectLibraries keeps libraries from writing to standard error themselves, which may block.
func redirectLibraries(log *slog.Logger) {
	slog.SetDefault(log)
	if os.Getenv("GRPC_GO_LOG_SEVERITY_LEVEL") == "" {
		grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, slog.NewLogLogger(log.Handler(), slog.LevelError).Writer()))
	}
}

func (b Build) run(c *cli.Context) error {
	if c.Args().Present() {
		return unknownCommand(c)
	}
	config, err := load(c)
	if err != nil {
		return err
	}
	o := b.options(config, config.LogLevel)
	o.InitIfEmpty, err = initIfEmpty(c)
	if err != nil {
		return err
	}
	o.Reload = func() (settings.Config, error) { return load(c) }
	o.Logger = slog.New(process.NewLogQueue(o.Logger.Handler())) // Open would, but other lines come first
	log := o.Logger
	redirectLibraries(log)
	if flags, _ := c.App.Metadata[overriddenKey].([]string); len(flags) > 0 {
		log.Warn(repeatWarning, "flags", flags, "advice", repeatAdvice)
	}
	logEtcdVariables(log, os.Environ())
	if host, err := os.Hostname(); err == nil {
		logChangedName(log, host, config.Name)
	}
	return serve(c.Context, o)
}

// serve runs a member or an agent until ctx is done.
func serve(ctx context.Context, o daemon.Options) error {
	log := o.Logger
	d, err := daemon.Open(ctx, o)
	if err != nil && ctx.Err() != nil {
		log.Info("stopped during startup", "cause", err)
		return nil
	}
	if err != nil {
		return err
	}
	err = d.Run(ctx)
	if closing := d.Close(); closing != nil && err != nil {
		log.Warn("cannot close cleanly after a failure", "cause", closing)
	} else if closing != nil {
		err = closing
	}
	return err
}
