// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/internal/keyfile"
	"github.com/cleatd/cleat/ctl/internal/plan"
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

Examples:
  cleatctl export /app/ --out app.yaml
  cleatctl export /app/ --out app/
  cleatctl export /app/ --at '1 hour ago' -w json`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "out", Usage: "Write to `PATH` instead of standard output"},
			&cli.StringFlag{Name: "format", Usage: "Write `FORMAT`: yaml, json, env or tree"},
			&cli.StringFlag{Name: "at", Usage: "Read the state at `TIME` or a revision"},
			&cli.BoolFlag{Name: "leased", Usage: "Include keys on leases; the file does not record the leases"},
			&cli.BoolFlag{Name: "force", Usage: "Replace an existing file"},
			rawPrefixFlag(),
		},
		Action: runExport,
	}
}

func runExport(c *cli.Context) error {
	if c.NArg() != 1 {
		return usageErrorf("export needs one PREFIX; use --out to name a file")
	}
	path := cmp.Or(c.String("out"), "-")
	format, err := exportFormat(c, path)
	if err != nil {
		return err
	}
	if info, err := os.Stat(path); err == nil && !isStdout(path) && info.Mode().IsRegular() && info.Size() > 0 && !c.Bool("force") {
		return fmt.Errorf("%s exists and may have edits: use another name, or --force to replace it", path)
	}
	return withMoment(c, "at", func(s *session, at moment) error {
		snapshot, err := s.readPrefix(c.Args().First(), at.Revision, plan.Limit{})
		if err != nil {
			return err
		}
		if err := snapshot.Check(); err != nil {
			return err
		}
		f := snapshot.File(c.Bool("leased"))
		if omitted := len(snapshot.Records) - len(f.Entries); omitted > 0 {
			note(c, "omitted %s on leases: use --leased to include them", formatKeys(int64(omitted)))
		} else if len(f.Entries) == 0 {
			note(c, "no key begins with %q", f.Prefix)
		}
		if err := writeKeyFile(c, f, format, path); err != nil || isStdout(path) {
			return err
		}
		return s.out.printOutcome(map[string]any{"path": path, "keys": len(f.Entries), "revision": f.Revision},
			"Exported %s at revision %d to %s", formatKeys(int64(len(f.Entries))), f.Revision, path)
	})
}

func exportFormat(c *cli.Context, path string) (string, error) {
	printed, err := outputFormat(c)
	switch format := strings.ToLower(c.String("format")); {
	case err != nil:
		return "", err
	case c.IsSet("out") && c.String("out") == "":
		return "", errEmptyFlag("out")
	case format == treeFormat && isStdout(path):
		return "", usageErrorf("--format tree needs --out DIRECTORY")
	case format == yamlFormat || format == jsonFormat || format == envFormat || format == treeFormat:
		return format, nil
	case format != "":
		return "", usageErrorf("invalid --format %q: use yaml, json, env or tree", format)
	case namesDirectory(path):
		return treeFormat, nil
	case keyfile.IsEnvFile(path):
		return envFormat, nil
	case strings.EqualFold(filepath.Ext(path), ".json") || isStdout(path) && printed == jsonFormat:
		return jsonFormat, nil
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
	case jsonFormat:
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
	return writePrivateFile(c.App.Writer, path, text)
}

func exportTree(c *cli.Context, f *keyfile.File, dir string) error {
	if err := checkNewPath(dir); err != nil {
		return err
	}
	if n := len(f.Entries); n > 0 && strings.HasPrefix(f.Entries[0].Name, "/") && strings.HasPrefix(f.Entries[n-1].Name, "/") {
		return fmt.Errorf("a file name cannot begin with a slash: use the prefix %q", f.Prefix+"/")
	}
	shown := startProgress(c, "Writing", formatKeys)
	shown.set(0, int64(len(f.Entries)))
	indexed, err := f.WriteTree(dir, func() { shown.add(1) })
	shown.Close()
	if err == nil && indexed > 0 {
		note(c, "%s has %s without a portable file name", filepath.Join(dir, keyfile.Index), formatKeys(int64(indexed)))
	}
	return err
}

func rawPrefixFlag() cli.Flag {
	return &cli.BoolFlag{Name: "raw-prefix", Usage: "Take the prefix as plain text, so that /app also matches /app-admin"}
}

func (s *session) prefixAt(prefix string, revision int64) plan.Source {
	return plan.Source{Client: s.Client, Prefix: prefix, Raw: s.c.Bool("raw-prefix"), Revision: revision, Timeout: s.c.Duration("command-timeout")}
}

func (s *session) readPrefix(prefix string, revision int64, limit plan.Limit) (*plan.Snapshot, error) {
	shown := startProgress(s.c, "Reading", formatKeys)
	defer shown.Close()
	source := s.prefixAt(prefix, revision)
	source.Progress = shown.add
	return source.Read(s.c.Context, limit)
}
