// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/daemon/command"
	"github.com/cleatd/cleat/daemon/settings"
)

func writeReference(checkout string) error {
	pages, err := referencePages(os.DirFS(checkout))
	if err != nil {
		return err
	}
	return writeFiles(checkout, pages)
}

// referencePages returns the generated pages of docs/reference by their paths.
func referencePages(checkout fs.FS) (map[string][]byte, error) {
	metrics, err := findMetrics(checkout)
	if err != nil {
		return nil, err
	}
	services, err := findServices(checkout)
	if err != nil {
		return nil, err
	}
	return map[string][]byte{
		"docs/reference/settings.md":  settingsReference().bytes(),
		"docs/reference/cleatd.md":    daemonReference().bytes(),
		"docs/reference/cleatctl.md":  toolReference().bytes(),
		"docs/reference/metrics.md":   metricsReference(metrics).bytes(),
		"docs/reference/admin-api.md": servicesReference(services).bytes(),
	}, nil
}

func settingsReference() *markdown {
	m := newMarkdown("Settings")
	m.block("cleatd reads its settings from `/etc/cleat/cleatd.toml` and `/etc/cleat/conf.d/*.toml`. " +
		"[Change settings](../operate/configuration.md) shows how to apply them.")
	m.words(settingsWords)
	c := presets()
	for _, s := range settings.All() {
		m.heading(2, s.Name)
		if current := s.ReplacedBy(); current != "" {
			m.block(fmt.Sprintf("Deprecated: use [`%s`](#%[1]s). Both names set the same value.", current))
			continue
		}
		m.words(sentence(s.Usage))
		m.table([]string{"Default", "Variable", "Takes effect at"}, [][]string{{code(s.TOML(&c)), code(s.Env()), s.TakesEffect.String()}})
		m.words(notes[s.Name])
	}
	return m
}

func daemonReference() *markdown {
	app := command.Build{}.App()
	app.Setup()
	m := newMarkdown(app.Name)
	m.words(daemonWords)
	m.heading(2, "Flags")
	m.block("Every [setting](settings.md) is also a flag, of cleatd and of some of its commands. This page lists only the other flags.")
	m.flags(withoutSettings(app.VisibleFlags()))
	m.heading(2, "Commands")
	for _, c := range app.VisibleCommands() {
		m.command(app.Name, c, withoutSettings)
	}
	m.heading(2, "systemd")
	m.words(daemonUnits)
	m.heading(2, "Signals")
	m.table([]string{"Signal", "Effect"}, [][]string{{"SIGHUP", daemonHangup}, {"SIGTERM, SIGINT", daemonTerminate}})
	m.heading(2, "Exit status")
	m.words(daemonExit)
	return m
}

func withoutSettings(flags []cli.Flag) []cli.Flag {
	return slices.DeleteFunc(flags, func(f cli.Flag) bool {
		return slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Name == f.Names()[0] })
	})
}

func toolReference() *markdown {
	app := ctl.App()
	app.Setup()
	m := newMarkdown(app.Name)
	m.words(toolWords)
	var rows [][]string
	for _, c := range app.VisibleCommands() {
		if c.Name != "help" {
			rows = append(rows, []string{fmt.Sprintf("[%s](#%s)", code(c.Name), pageName(app.Name, c)), escape(sentence(c.Usage))})
		}
	}
	m.table([]string{"Command", "Description"}, rows)
	m.heading(2, "Global flags")
	m.flags(app.VisibleFlags())
	m.heading(2, "Environment")
	m.words(toolEnvironment)
	m.heading(2, "Exit status")
	m.words(toolExit)
	category := ""
	for _, c := range app.VisibleCommands() {
		if c.Category != category && c.Category != "" {
			category = c.Category
			m.heading(2, category)
		}
		m.command(app.Name, c, slices.Clone)
	}
	return m
}

// command adds a section for a command and for each of its subcommands, with the
// flags that shown returns.
func (m *markdown) command(above string, c *cli.Command, shown func([]cli.Flag) []cli.Flag) {
	if c.Name == "help" {
		return
	}
	typed := above + " " + c.Name
	arguments := c.ArgsUsage
	if len(c.Subcommands) > 0 {
		arguments = "COMMAND"
	}
	m.heading(3, typed)
	m.words(sentence(c.Usage))
	m.words("  " + strings.TrimSpace(typed+" "+strings.TrimSpace(arguments)))
	m.words(c.Description)
	m.flags(shown(c.VisibleFlags()))
	for _, sub := range c.VisibleCommands() {
		m.command(typed, sub, shown)
	}
}

func (m *markdown) flags(flags []cli.Flag) {
	var rows [][]string
	for _, f := range flags {
		if d, ok := f.(described); ok {
			rows = append(rows, []string{flagTerm(d, code, escape), escape(flagMeaning(d))})
		}
	}
	m.table([]string{"Flag", "Description"}, rows)
}
