// SPDX-License-Identifier: Apache-2.0

package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/systemd"
)

const jsonFlag = "json"

func checkCommand() *cli.Command {
	return &cli.Command{
		Name:      "check",
		Usage:     "Check a configuration and list all problems",
		ArgsUsage: " ",
		Description: `Reads the configuration files, variables and flags as cleatd does, and prints one
line for each problem, with its source and what to write instead. The exit code
is 2 if there is any. The command starts nothing and writes nothing. Like
cleatd, it reads a file, and conf.d/*.toml beside it, only if --config or
CLEATD_CONFIG names one. Run it as the member's user to check the permissions of
these files and of those that the settings name.
For /etc/cleat/cleatd.toml it also uses the credentials that cleatd.service loads
from /etc/credstore, which needs root, but not those that a drop-in of the unit adds.
It warns of advertised addresses at which nothing would listen. It does not try to
listen; cleatctl doctor checks the ports.

Example:
  sudo cleatd check --config /etc/cleat/cleatd.toml`,
		Flags: withSettings(
			&cli.BoolFlag{Name: initFlag, Hidden: true}, // so that it takes the command line of a start
			&cli.BoolFlag{Name: jsonFlag, DisableDefaultText: true, Usage: "Print the resulting settings as a JSON object"},
		),
		OnUsageError: usageError,
		Action:       check,
	}
}

func check(c *cli.Context) error {
	if c.Args().Present() {
		return settings.Refusef("unexpected argument %q", c.Args().First())
	}
	denied := systemd.FindCredentials(c.String("config"))
	config, err := daemon.Check(c.String("config"), os.Environ(), givenFlags(c))
	host, _ := os.Hostname() // without it, config has a name for none
	for _, warning := range warnings(config, os.Environ(), host) {
		fmt.Fprintln(os.Stderr, warningPrefix+warning)
	}
	for _, n := range addressNotices(c.Context, &config) {
		fmt.Fprintln(os.Stderr, warningPrefix+n.What+"; "+n.Advice)
	}
	for _, file := range settings.MisnamedFiles(c.String("config")) {
		fmt.Fprintf(os.Stderr, "%s%s is not read; if it has settings, give it a name that ends in .toml\n", warningPrefix, file)
	}
	lacksToken := daemon.LacksToken(&config)
	switch {
	case denied != nil && (err != nil || lacksToken): // only then, because most configurations need no credential
		fmt.Fprintf(os.Stderr, "%sthe service's credentials were not checked (%v); run the command as root\n", warningPrefix, denied)
	case lacksToken:
		fmt.Fprintln(os.Stderr, warningPrefix+"this machine has no token to use at the addresses in join; "+
			"set cluster-token-file or token-file, or it waits for cleatctl init or cleatctl join")
	}
	var problems settings.Problems
	if !errors.As(err, &problems) {
		if err != nil {
			return err
		}
		return printValid(c, config)
	}
	for _, p := range problems[:len(problems)-1] {
		fmt.Fprintf(os.Stderr, "cleatd: %v\n", p)
	}
	return fmt.Errorf("%w: %v", daemon.ErrConfig, problems[len(problems)-1])
}

// addressNotices adds a doubt that a running member does not report, because it would never pass
// behind NAT.
func addressNotices(ctx context.Context, config *settings.Config) []*admin.Notice {
	layout, network := listen.PlannedLayout(config), listen.SystemNetwork()
	notices := layout.Notices(ctx, network)
	if foreign := layout.ForeignHost(ctx, network); foreign != nil {
		notices = append(notices, foreign)
	}
	return notices
}

// warningPrefix begins a line about valid settings. cleatctl doctor looks for it.
const warningPrefix = "cleatd: warning: "

// warnings says what cleatd would log about its settings, each with what to do after a
// semicolon.
func warnings(config settings.Config, environ []string, host string) (list []string) {
	for _, name := range settings.EtcdVariables(environ) {
		list = append(list, fmt.Sprintf("etcd's variable %s is ignored; %s", name, variableAdvice(name)))
	}
	if changedName(host, config.Name) {
		list = append(list, fmt.Sprintf("the host name %q cannot be a member's name, so this one is called %s; set name to choose another", host, config.Name))
	}
	return list
}

func printValid(c *cli.Context, config settings.Config) error {
	if !c.Bool(jsonFlag) {
		if file := systemd.ConfigFile(); file != "" && c.String("config") == "" {
			fmt.Fprintf(os.Stderr, "cleatd: no file was read; to check the service's settings, add --config %s\n", file)
		}
		_, err := fmt.Fprintln(c.App.Writer, "The configuration is valid.")
		return err
	}
	values := make(map[string]string)
	for _, s := range settings.All() {
		values[s.Name] = s.Text(&config)
	}
	return json.NewEncoder(c.App.Writer).Encode(values)
}
