// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"fmt"
	"runtime"
	"strings"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/version"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/command/access"
	"github.com/cleatd/cleat/ctl/command/files"
	"github.com/cleatd/cleat/ctl/command/keys"
	"github.com/cleatd/cleat/ctl/command/login"
	"github.com/cleatd/cleat/ctl/command/maintenance"
	"github.com/cleatd/cleat/ctl/command/members"
	"github.com/cleatd/cleat/ctl/output"
)

type group struct {
	heading  string
	commands []*cli.Command
}

func commandGroups() []group {
	return []group{
		{"Key-value commands", keys.Commands()},
		{"File and service commands", files.Commands()},
		{"Cluster commands", members.Commands()},
		{"Maintenance commands", maintenance.Commands()},
		{"Access control commands", access.Commands()},
		{"Login commands", login.Commands()},
		{"Other commands", []*cli.Command{
			optionsCommand(), completionCommand(), versionCommand(),
		}},
	}
}

// addCommands gives the program its commands and a help page that lists them
// in their groups. The library would sort the groups by name.
func addCommands(app *cli.App, groups []group) {
	var list strings.Builder
	for _, g := range groups {
		list.WriteString(g.heading + ":\n")
		for _, command := range g.commands {
			command.Category = g.heading
			app.Commands = append(app.Commands, command)
			list.WriteString("  " + command.Name + "\t" + command.Usage + "\n")
		}
		list.WriteString("\n")
	}
	app.CustomAppHelpTemplate = strings.Replace(appHelp, "COMMANDS\n", list.String(), 1)
}

const appHelp = `{{.Usage}}.

Usage:
  cleatctl COMMAND [FLAGS] [ARGUMENTS]

COMMANDS
Examples:
  cleatctl put foo bar
  cleatctl get foo --endpoints=10.0.0.1:2379 --cacert=ca.crt --cert=alice.crt --key=alice.key

By default, cleatctl connects to the cluster of the current context ("cleatctl login"),
or to the member on this machine through its Unix socket.

Use "cleatctl COMMAND --help" for more information about a command.
Use "cleatctl options" for the flags that every command accepts.
`

const commandHelp = `{{.Usage}}.

Usage:
  {{.HelpName}}{{if .VisibleFlags}} [FLAGS]{{end}}{{if .ArgsUsage}} {{.ArgsUsage}}{{end}}
{{if .Description}}
{{.Description}}
{{end}}
Flags:
{{range .VisibleFlags}}{{if ne (index .Names 0) "help"}}  {{.}}
{{end}}{{end}}  --help, -h{{"\t"}}Show help

Use "cleatctl options" for the flags that every command accepts.
`

const groupHelp = `{{.Usage}}.

Usage:
  {{.HelpName}} COMMAND [FLAGS] [ARGUMENTS]

Commands:
{{range .VisibleCommands}}  {{.Name}}{{"\t"}}{{.Usage}}
{{end}}
{{.Description}}

Use "{{.HelpName}} COMMAND --help" for more information about a command.
Use "cleatctl options" for the flags that every command accepts.
`

func optionsCommand() *cli.Command {
	return &cli.Command{
		Name:  "options",
		Usage: "List the flags that every command accepts",
		Description: `Example:
  cleatctl options`,
		Action: cmdline.WithoutArguments(func(c *cli.Context) error {
			cli.HelpPrinterCustom(c.App.Writer, optionsHelp, c.App, map[string]any{"line": flagLine})
			return nil
		}),
	}
}

const optionsHelp = `The following options can be passed to any command:

{{range .VisibleFlags}}  {{line .}}
{{end}}
Each flag can also be set in the environment, as CLEATCTL_NAME or ETCDCTL_NAME.
`

// flagLine formats the help of a flag. It removes the library's note on
// repeatable flags, and capitalizes the text of the library's own flags.
func flagLine(f cli.Flag) string {
	names, usage, _ := strings.Cut(fmt.Sprint(f), "\t")
	names, _, _ = strings.Cut(names, " [")
	return names + "\t" + strings.ToUpper(usage[:1]) + usage[1:]
}

func versionCommand() *cli.Command {
	return &cli.Command{
		Name:  "version",
		Usage: "Print the version of cleatctl",
		Description: `Example:
  cleatctl version`,
		Action: output.Action(output.AnyFormat, func(_ *cli.Context, out *output.Printer) error {
			this := struct {
				Cleatctl string `json:"cleatctl"`
				API      string `json:"api"`
				Commit   string `json:"commit"`
				Go       string `json:"go"`
			}{Version, version.APIVersion, Commit, runtime.Version()}
			return out.PrintLine(this, "cleatctl version: %s\nAPI version: %s\nCommit: %s\nGo version: %s", this.Cleatctl, this.API, this.Commit, this.Go)
		}),
	}
}
