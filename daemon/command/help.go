// SPDX-License-Identifier: Apache-2.0

package command

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon/settings"
)

// The help pages have the layout of cleatctl's. They describe only the flags that are no
// settings, which would fill three screens.
const (
	appHelp = `{{.Usage}}.

Usage:
  cleatd [FLAGS]
  cleatd COMMAND [FLAGS] [ARGUMENTS]

systemd runs cleatd as cleatd.service. To create or join a cluster, and for all other
work with a running member, use cleatctl.

Commands:
{{range .VisibleCommands}}  {{.Name}}{{"\t"}}{{.Usage}}
{{end}}
Examples:
  cleatd --config /etc/cleat/cleatd.toml
  cleatd --init-if-empty --data-dir /tmp/cleat --socket /tmp/cleat.sock

Flags:
FLAGS
  --version, -v{{"\t"}}Print the version

Settings:
SETTINGS

` + settingsHint + `Use "cleatd COMMAND --help" for more information about a command.
`

	commandHelp = `{{.Usage}}.

Usage:
  {{.HelpName}} [FLAGS]{{with trim .ArgsUsage}} {{.}}{{end}}

{{.Description}}

Flags:
FLAGS
`

	settingsHint = `Each setting is also a flag, such as --data-dir; "man cleatd.toml" describes them.` + "\n"

	helpWidth = 88
)

// settingCategory marks the flags that the help does not describe.
const settingCategory = "settings"

// addHelp gives the program and its commands their help pages.
func addHelp(app *cli.App) {
	app.CustomAppHelpTemplate = strings.NewReplacer("\nFLAGS\n", flagLines(app.Flags), "SETTINGS", settingNames()).
		Replace(appHelp)
	for _, command := range app.Commands {
		command.CustomHelpTemplate = strings.Replace(commandHelp, "\nFLAGS\n", flagLines(command.Flags), 1)
		if slices.ContainsFunc(command.Flags, isSetting) {
			command.CustomHelpTemplate += "\n" + settingsHint
		}
	}
}

func flagLines(flags []cli.Flag) string {
	lines := "\n"
	for _, f := range flags {
		if f.(cli.VisibleFlag).IsVisible() && !isSetting(f) {
			lines += "  " + f.String() + "\n"
		}
	}
	return lines + "  --help, -h\tShow help\n"
}

func settingNames() string {
	lines := []string{" "}
	for _, s := range settings.All() {
		if len(lines[len(lines)-1])+1+len(s.Name) > helpWidth {
			lines = append(lines, " ")
		}
		lines[len(lines)-1] += " " + s.Name
	}
	return strings.Join(lines, "\n")
}

func isSetting(f cli.Flag) bool { return f.(cli.CategorizableFlag).GetCategory() == settingCategory }
