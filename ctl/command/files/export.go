// SPDX-License-Identifier: Apache-2.0

package files

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
)

const (
	yamlFormat = "yaml"
	treeFormat = "tree"
	envFormat  = "env"
)

func exportCommand() *cli.Command {
	return &cli.Command{
		Name:      "export",
		Usage:     "Write a prefix as YAML, JSON, .env or a directory tree",
		ArgsUsage: "PREFIX",
		Description: `Writes the keys below PREFIX in the form that diff and apply read, with the cluster and
revision that they come from. Only you can read the files that --out creates.

The name in --out selects the format: .json, .env, a new or empty directory for a tree,
and otherwise YAML. A .env file has variables that are named as in exec.

For a file that you keep in Git, use --git. The same keys then give the same bytes, and
apply overwrites the changes of others instead of merging them: the file always wins.

Examples:
  cleatctl export --prefix /app/ --out app.yaml
  cleatctl export --prefix /app/ --out app.yaml --git --force
  cleatctl export --prefix /app/ --out app/
  cleatctl export --prefix /app/ --at '1 hour ago' -w json`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "prefix", Usage: "Export `PREFIX`, instead of the argument"},
			&cli.BoolFlag{Name: "git", Usage: "Omit the cluster and revision, so that the file is the source of truth"},
			&cli.StringFlag{Name: "out", Usage: "Write to `PATH` instead of standard output"},
			&cli.StringFlag{Name: "format", Usage: "Write `FORMAT`: yaml, json, env or tree"},
			&cli.StringFlag{Name: "at", Usage: "Read the state at `TIME` or a revision"},
			&cli.BoolFlag{Name: "leased", Usage: "Include keys on leases; the file does not record the leases"},
			&cli.BoolFlag{Name: "force", Usage: "Replace an existing file"},
			cmdline.RawPrefixFlag(),
			cmdline.ConsistencyFlag(),
		},
		Action: runExport,
	}
}

func runExport(c *cli.Context) error {
	prefix, given := prefixArgument(c)
	if !given {
		return cmdline.Errorf("export needs one PREFIX; use --out to name a file")
	}
	path := cmp.Or(c.String("out"), "-")
	format, err := exportFormat(c, path)
	if err != nil {
		return err
	}
	if err := output.CheckExportPath(c, path); err != nil {
		return err
	}
	serializable, err := cmdline.Serializable(c)
	if err != nil {
		return err
	}
	return connect.WithMoment(c, "at", func(s *connect.Session, at connect.Moment) error {
		if serializable {
			s.KV = serializableKV{s.KV}
		}
		snapshot, err := readPrefix(s, prefix, at.Revision, plan.Limit{})
		if err != nil {
			return err
		}
		if err := snapshot.Check(); err != nil {
			return err
		}
		f := snapshot.File(c.Bool("leased"))
		if omitted := len(snapshot.Records) - len(f.Entries); omitted > 0 {
			terminal.Note(c, "omitted %s on leases: use --leased to include them", terminal.FormatKeys(int64(omitted)))
		} else if len(f.Entries) == 0 {
			noteEmptyPrefix(s, prefix, at.Revision)
		}
		if c.Bool("git") {
			f.Cluster, f.Revision = 0, 0
		}
		if err := writeKeyFile(c, f, format, path); err != nil || output.IsStdout(path) {
			return err
		}
		return s.Out.PrintOutcome(map[string]any{"path": path, "keys": len(f.Entries), "revision": snapshot.Revision},
			"Exported %s at revision %d to %s", terminal.FormatKeys(int64(len(f.Entries))), snapshot.Revision, path)
	})
}

// prefixArgument returns --prefix or the only argument, if exactly one of them is given.
func prefixArgument(c *cli.Context) (prefix string, given bool) {
	if c.IsSet("prefix") {
		return c.String("prefix"), c.NArg() == 0
	}
	return c.Args().First(), c.NArg() == 1
}

// serializableKV reads without a quorum.
type serializableKV struct{ clientv3.KV }

func (kv serializableKV) Get(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return kv.KV.Get(ctx, key, append(options, clientv3.WithSerializable())...)
}

func (kv serializableKV) GetStream(ctx context.Context, key string, options ...clientv3.OpOption) (clientv3.GetStreamChan, error) {
	return kv.KV.GetStream(ctx, key, append(options, clientv3.WithSerializable())...)
}

func exportFormat(c *cli.Context, path string) (string, error) {
	printed, err := output.Format(c)
	switch format := strings.ToLower(c.String("format")); {
	case err != nil:
		return "", err
	case c.IsSet("out") && c.String("out") == "":
		return "", cmdline.EmptyFlagError("out")
	case format == treeFormat && output.IsStdout(path):
		return "", cmdline.Errorf("--format tree needs --out DIRECTORY")
	case format == yamlFormat || format == output.JSONFormat || format == envFormat || format == treeFormat:
		return format, nil
	case format != "":
		return "", cmdline.Errorf("invalid --format %q: use yaml, json, env or tree", format)
	case namesDirectory(path):
		return treeFormat, nil
	case keyfile.IsEnvFile(path):
		return envFormat, nil
	case strings.EqualFold(filepath.Ext(path), ".json") || output.IsStdout(path) && printed == output.JSONFormat:
		return output.JSONFormat, nil
	}
	return yamlFormat, nil
}

func namesDirectory(path string) bool {
	info, err := os.Stat(path)
	return path != "-" && err == nil && info.IsDir() || strings.HasSuffix(filepath.ToSlash(path), "/")
}

func writeKeyFile(c *cli.Context, f *keyfile.File, format, path string) (err error) {
	var text []byte
	switch format {
	case treeFormat:
		return exportTree(c, f, path)
	case envFormat:
		text, err = f.Env()
	case output.JSONFormat:
		text = f.JSON()
	default:
		text = f.YAML()
	}
	if err != nil {
		return err
	}
	if len(text) > keyfile.MaxBytes {
		return keyfile.ErrTooLarge
	}
	return output.WritePrivateFile(c.App.Writer, path, text)
}

func exportTree(c *cli.Context, f *keyfile.File, dir string) error {
	if err := cmdline.CheckNewPath(dir); err != nil {
		return err
	}
	if n := len(f.Entries); n > 0 && strings.HasPrefix(f.Entries[0].Name, "/") && strings.HasPrefix(f.Entries[n-1].Name, "/") {
		return fmt.Errorf("a file name cannot begin with a slash: use the prefix %q", f.Prefix+"/")
	}
	shown := terminal.StartProgress(c, "Writing", terminal.FormatKeys)
	shown.Set(0, int64(len(f.Entries)))
	indexed, err := f.WriteTree(dir, func() { shown.Add(1) })
	shown.Close()
	if err == nil && indexed > 0 {
		terminal.Note(c, "%s has %s without a portable file name", filepath.Join(dir, keyfile.Index), terminal.FormatKeys(int64(indexed)))
	}
	return err
}

func prefixAt(s *connect.Session, prefix string, revision int64) plan.Source {
	return plan.Source{Client: s.Client, Prefix: prefix, Raw: s.CLI.Bool("raw-prefix"), Revision: revision, Timeout: s.CLI.Duration("command-timeout")}
}

func readPrefix(s *connect.Session, prefix string, revision int64, limit plan.Limit) (*plan.Content, error) {
	shown := terminal.StartProgress(s.CLI, "Reading", terminal.FormatKeys)
	defer shown.Close()
	source := prefixAt(s, prefix, revision)
	source.Progress = shown.Add
	return source.Read(s.CLI.Context, limit)
}
