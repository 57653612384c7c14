// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
)

// maxUsageDepth is the limit of members.
const maxUsageDepth = 64

func duCommand() *cli.Command {
	return &cli.Command{
		Name:      "du",
		Usage:     "Show which keys and folders take the most space",
		ArgsUsage: "[PREFIX]",
		Description: `Prints the largest folders and keys below PREFIX, and the total. LIVE is the size of the
current keys and values. HISTORY is that of old versions and deleted keys, which a
compaction removes. Sizes are uncompressed. Only keys that you may read count.

Examples:
  cleatctl du
  cleatctl du /registry/ --depth 2 --limit 20`,
		Flags: []cli.Flag{
			&cli.IntFlag{Name: "depth", DefaultText: "descend while one folder dominates", Usage: "Show `N` levels below PREFIX; 0 shows only the total"},
			&cli.Int64Flag{Name: "limit", Value: 40, Usage: "Print the `N` largest entries, at most 10000"},
		},
		Action: func(c *cli.Context) error {
			if depth := c.Int("depth"); depth < 0 || depth > maxUsageDepth {
				return usageErrorf("invalid --depth %d: use a number from 0 to %d", depth, maxUsageDepth)
			}
			return withPrefix(c, c.Args().Slice(), printSpaceUsage)
		},
	}
}

func printSpaceUsage(s *session, prefix []byte) error {
	reply, err := s.measureKeys(prefix)
	if err != nil {
		return fmt.Errorf("measure the keys: %w", err)
	}
	u := spaceUsage{Revision: reply.Revision, Total: spaceEntryOf(reply.Total), Entries: mapped(reply.Entries, spaceEntryOf), Omitted: reply.Omitted}
	if err := s.out.print(printable{json: u, simple: u.print}); err != nil {
		return err
	}
	if u.Omitted > 0 && s.out.format != jsonFormat {
		note(s.c, "the total includes %s more: raise --limit, or use a longer prefix", humanize.Comma(u.Omitted))
	}
	return nil
}

func (s *session) measureKeys(prefix []byte) (*admin.UsageResponse, error) {
	shown := startProgress(s.c, "measuring", formatScanned)
	defer shown.Close()
	measure := func(depth int, limit int64) (*admin.UsageResponse, error) {
		r := &admin.UsageRequest{Prefix: prefix, Depth: int32(depth), Limit: limit}
		return receiveScan(s, s.browse().Usage, r, func(reply *admin.UsageResponse) error {
			shown.set(reply.ScannedKeys, 0)
			return nil
		})
	}
	limit := s.c.Int64("limit")
	if s.c.IsSet("depth") {
		return measure(s.c.Int("depth"), limit)
	}
	// This result only selects the depth: its deep entries displace small folders above them.
	largest, err := measure(maxUsageDepth, max(limit, maxUsageDepth))
	if err != nil {
		return nil, err
	}
	return measure(defaultUsageDepth(largest), limit)
}

// defaultUsageDepth returns the first level at which no folder has more than three
// quarters of the bytes. Such folders are nested, so there is one for each level above it.
func defaultUsageDepth(largest *admin.UsageResponse) int {
	depth, total := 1, spaceEntryOf(largest.Total)
	for _, e := range largest.Entries {
		if e.Folder && 4*(e.LiveBytes+e.HistoryBytes) > 3*(total.Live+total.History) {
			depth++
		}
	}
	return min(depth, maxUsageDepth)
}

// spaceUsage is the JSON form of du's result.
type spaceUsage struct {
	Revision int64        `json:"revision"`
	Total    spaceEntry   `json:"total"`
	Entries  []spaceEntry `json:"entries"`
	Omitted  int64        `json:"omitted"`
}

type spaceEntry struct {
	Key     []byte `json:"key,omitempty"`
	Folder  bool   `json:"folder"`
	Keys    int64  `json:"keys"`
	Live    int64  `json:"live_bytes"`
	History int64  `json:"history_bytes"`
}

func spaceEntryOf(e *admin.UsageEntry) spaceEntry {
	return spaceEntry{e.GetKey(), e.GetFolder(), e.GetKeys(), e.GetLiveBytes(), e.GetHistoryBytes()}
}

func (u spaceUsage) print(p *printer) {
	const columns = "%11s %8s %8s  %s"
	row := func(e spaceEntry, name string) {
		p.linef(columns, humanize.Comma(e.Keys), formatBytes(e.Live), formatBytes(e.History), name)
	}
	p.linef(columns, "KEYS", "LIVE", "HISTORY", "NAME")
	for _, e := range u.Entries {
		row(e, p.escaped(e.Key))
	}
	row(u.Total, "(total)")
}
