// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
)

func lsCommand() *cli.Command {
	return &cli.Command{
		Name:      "ls",
		Usage:     "List one level of keys and folders",
		ArgsUsage: "[PREFIX]",
		Description: `Prints the keys that begin with PREFIX, up to the next "/". To list the contents of a
folder, end PREFIX with "/". Only keys that you may read appear.

Examples:
  cleatctl ls /
  cleatctl ls -l /app/`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "long", Aliases: []string{"l"}, Usage: "Print the size of the value, the revision and the lease before each key"},
			&cli.Int64Flag{Name: "limit", DefaultText: "no limit", Usage: "Print at most `N` keys and folders"},
		},
		Action: func(c *cli.Context) error { return withPrefix(c, c.Args().Slice(), listChildren) },
	}
}

func listChildren(s *session, prefix []byte) error {
	r := &admin.ListRequest{Prefix: prefix, Limit: s.c.Int64("limit")}
	found, long, shown := 0, s.c.Bool("long"), startProgress(s.c, "listing", formatEntries)
	last, err := receiveScan(s, s.browse().List, r, func(reply *admin.ListResponse) error {
		children := mapped(reply.Children, func(c *admin.Child) listedChild {
			return listedChild{c.Key, c.Folder, c.ValueBytes, c.ModRevision, c.Lease}
		})
		found += len(children)
		shown.add(len(children))
		return printScanned(s.out, shown, children, func(c listedChild) string { return c.text(s.out, long) })
	})
	shown.Close()
	switch {
	case err != nil:
		return fmt.Errorf("list the keys: %w", err)
	case len(last.Next) > 0:
		note(s.c, "more keys follow: raise --limit")
	case found == 0:
		note(s.c, "no keys begin with %q", prefix)
	}
	return nil
}

// listedChild is the JSON form of a key or folder.
type listedChild struct {
	Key      []byte `json:"key"`
	Folder   bool   `json:"folder"`
	Size     int64  `json:"size"`
	Revision int64  `json:"mod_revision,omitempty"`
	Lease    int64  `json:"lease,omitempty"`
}

func (c listedChild) text(p *printer, long bool) string {
	if !long {
		return p.escaped(c.Key)
	}
	size, revision, lease := "-", "-", "-"
	if !c.Folder {
		size, revision = fmt.Sprint(c.Size), fmt.Sprint(c.Revision)
	}
	if c.Lease != 0 {
		lease = hexid.Padded(uint64(c.Lease))
	}
	return fmt.Sprintf("%8s %10s %16s  %s", size, revision, lease, p.escaped(c.Key))
}
