// SPDX-License-Identifier: Apache-2.0

package files

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/render"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/durable"
)

func renderCommand() *cli.Command {
	return &cli.Command{
		Name:      "render",
		Usage:     "Write configuration files from keys whenever they change",
		ArgsUsage: "[TEMPLATE FILE]",
		Description: `Writes FILE from TEMPLATE, a Go template with functions that read keys, and again after
each change of these keys. FILE is replaced when the result differs and has passed the
check, and keeps its owner, group and mode. What fails is reported and tried again, and
FILE stays as it was. A value cannot add a line to FILE, unless the template prints it raw.

Functions: get, getv, gets, getvs, exists, ls, lsdir, prefix for keys; toJSON, shell,
haproxy, word, raw for output; json, join, split, add, seq, env and others of confd.

With --dir, renders what each file DIR/*.toml describes with the settings source, file,
check, run, owner and mode, and reads them again on SIGHUP. cleatctl-render.service does
so for /etc/cleat/render.d. The exit code is 3 if an unrelated cluster replaces this one.

Examples:
  cleatctl render haproxy.tmpl /etc/haproxy/haproxy.cfg \
      --check "haproxy -c -f {}" --run "systemctl reload haproxy"
  cleatctl render app.tmpl -`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "check", Usage: "Replace FILE only if `COMMAND` succeeds, in which {} is the path of the new file"},
			&cli.StringFlag{Name: "run", Usage: "Run `COMMAND` after FILE has changed, and again until it succeeds"},
			&cli.BoolFlag{Name: "once", Usage: "Exit when FILE is up to date"},
			&cli.StringFlag{Name: "owner", DefaultText: "as before", Usage: "Let FILE belong to `USER`, or to USER:GROUP"},
			&cli.StringFlag{Name: "mode", DefaultText: "as before, or 0600", Usage: "Give FILE the permission bits `OCTAL`, such as 0640"},
			&cli.DurationFlag{Name: "wait", Value: 250 * time.Millisecond, Usage: "Render when no key has changed for `DURATION`"},
			&cli.StringFlag{Name: "dir", Usage: "Render the files that `DIR`/*.toml describe"},
		},
		Action: renderFiles,
	}
}

const standardOutput = "-"

func renderFiles(c *cli.Context) error {
	read, err := filesToRender(c)
	if err != nil {
		return err
	}
	if c.Duration("wait") <= 0 {
		return cmdline.Errorf("--wait %v is too short: use 1ms or more", c.Duration("wait"))
	}
	files, err := read()
	switch {
	case len(files) == 0 && err == nil:
		return fmt.Errorf("%s has no *.toml file: write one for each file to render", c.String("dir"))
	case len(files) == 0:
		return err
	case c.Bool("once") || files[0].Path == standardOutput:
		return errors.Join(renderOnce(c, files), err)
	case err != nil:
		cmdline.PrintError(c.App.ErrWriter, err)
	}
	return renderAlways(c, files, read)
}

// filesToRender returns the function that reads the templates and settings.
func filesToRender(c *cli.Context) (read func() ([]render.File, error), err error) {
	dir := c.String("dir")
	if dir != "" {
		for _, name := range []string{"check", "run", "owner", "mode"} {
			if c.IsSet(name) {
				return nil, cmdline.Errorf("--%s and --dir cannot be combined: write %s = \"…\" into the files of %s", name, name, dir)
			}
		}
		return func() ([]render.File, error) { return render.ReadFolder(dir) }, cmdline.NoArguments(c)
	}
	template, path := c.Args().Get(0), c.Args().Get(1)
	if template == "" || path == "" || c.NArg() != 2 {
		return nil, cmdline.Errorf("render needs TEMPLATE and FILE, or --dir DIR")
	}
	f := render.File{Path: path, Check: c.String("check"), Run: c.String("run"), Owner: durable.KeepOwner}
	if err := f.SetAccess(c.String("owner"), c.String("mode")); err != nil {
		return nil, cmdline.Errorf("%v", err)
	}
	if path == standardOutput {
		if f != (render.File{Path: path, Owner: durable.KeepOwner}) {
			return nil, cmdline.Errorf("--check, --run, --owner and --mode need a FILE, not standard output")
		}
		return func() ([]render.File, error) { return readTemplate(template, f) }, nil
	}
	f.Path, err = filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	if one, err := os.Stat(template); err == nil {
		if other, err := os.Stat(path); err == nil && os.SameFile(one, other) {
			return nil, cmdline.Errorf("%s is the template: name another FILE", path)
		}
	}
	if err := f.Validate(); err != nil {
		return nil, cmdline.Errorf("%v", err)
	}
	return func() ([]render.File, error) { return readTemplate(template, f) }, nil
}

func readTemplate(path string, f render.File) ([]render.File, error) {
	parsed, err := render.ReadTemplate(path)
	if err != nil {
		return nil, err
	}
	f.Template = parsed
	return []render.File{f}, nil
}

// renderedFile is a written file in JSON.
type renderedFile struct {
	File     string `json:"file"`
	Revision int64  `json:"revision"`
}

func newRenderer(s *connect.Session) *render.Renderer {
	c := s.CLI
	return &render.Renderer{
		Store: s.Client, Timeout: c.Duration("command-timeout"), Wait: c.Duration("wait"),
		Wrote: func(path string, revision int64) {
			if err := s.Out.PrintOutcome(renderedFile{path, revision}, "Wrote %s at revision %d", path, revision); err != nil {
				terminal.Note(c, "%v", err)
			}
		},
		Failed:    func(err error) { cmdline.PrintError(c.App.ErrWriter, err) },
		Recovered: func(path string) { terminal.Note(c, "%s is up to date again", path) },
		Noted:     func(text string) { terminal.Note(c, "%s", text) },
	}
}

func renderOnce(c *cli.Context, files []render.File) error {
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, func(ctx context.Context, s *connect.Session) error {
		r := newRenderer(s)
		if files[0].Path != standardOutput {
			return r.Once(ctx, files)
		}
		text, err := r.Text(ctx, files[0].Template)
		if err != nil {
			return err
		}
		_, err = c.App.Writer.Write(text)
		return err
	})
}

// renderAlways renders until SIGINT or SIGTERM. SIGHUP reads the templates and settings
// again.
func renderAlways(c *cli.Context, files []render.File, read func() ([]render.File, error)) error {
	s, err := connect.OpenLater(c)
	if err != nil {
		return err
	}
	defer s.Close()
	ctx, stop := connect.Interruptible(c)
	defer stop()
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	defer signal.Stop(hangup)
	defer connect.InBackground(ctx, func(ctx context.Context) { connect.ReportConnection(ctx, c, s.ActiveConnection()) })()
	r := newRenderer(s.Session)
	err = s.Stay(ctx, func(ctx context.Context) error {
		for ctx.Err() == nil {
			current := files
			stopRendering := connect.InBackground(ctx, func(ctx context.Context) {
				r.Run(ctx, current, func() { notifySystemd(c, daemon.SdNotifyReady) })
			})
			select {
			case <-ctx.Done():
			case <-hangup:
				notifySystemd(c, daemon.SdNotifyReloading)
				files = reread(c, files, read)
			}
			stopRendering()
		}
		return nil
	})
	if err != nil { // the next process would render the files from the other cluster
		return cmdline.Permanent{Err: err}
	}
	return nil
}

// reread returns the new files. One with a mistake is rendered as before.
func reread(c *cli.Context, old []render.File, read func() ([]render.File, error)) []render.File {
	files, err := read()
	if err == nil {
		terminal.Note(c, "read the templates and settings again: %d files", len(files))
		return files
	}
	cmdline.PrintError(c.App.ErrWriter, err)
	for _, f := range old {
		if !slices.ContainsFunc(files, func(read render.File) bool { return read.Path == f.Path }) {
			files = append(files, f)
		}
	}
	return files
}

func notifySystemd(c *cli.Context, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		terminal.Note(c, "notify systemd: %v", err)
	}
}
