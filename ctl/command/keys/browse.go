// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"cmp"
	"context"
	"fmt"
	"regexp/syntax"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/ctl/top"
	"github.com/cleatd/cleat/internal/hexid"
)

// withPrefix runs ls, du or grep. args has the prefix, if there is one.
func withPrefix(c *cli.Context, args []string, call func(s *connect.Session, prefix []byte) error) error {
	if len(args) > 1 {
		return cmdline.Errorf("unexpected argument %q: %s takes %s", args[1], c.Command.Name, c.Command.ArgsUsage)
	}
	if c.IsSet("limit") && c.Int64("limit") <= 0 {
		return cmdline.Errorf("invalid --limit %d: use a positive number", c.Int64("limit"))
	}
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, func(_ context.Context, s *connect.Session) error {
		return call(s, []byte(strings.Join(args, "")))
	})
}

func browseClient(s *connect.Session) admin.BrowseClient {
	return admin.NewBrowseClient(s.ActiveConnection())
}

// scanSilence is longer than a member lets a running scan wait for its turn.
const scanSilence = 70 * time.Second

// receiveScan passes each response to handle, and returns the last. The timeout applies to
// the wait for each response, not to the whole scan.
func receiveScan[Q, R any](s *connect.Session, open func(context.Context, Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error), request Q, handle func(*R) error) (*R, error) {
	ctx, cancel := context.WithCancelCause(s.CLI.Context)
	defer cancel(nil)
	silence := time.AfterFunc(s.CLI.Duration("command-timeout"), func() { cancel(context.DeadlineExceeded) })
	defer silence.Stop()
	last := new(R)
	err := connect.ReceiveAll(ctx, open, request, func(response *R) error {
		silence.Stop() // the output may block
		defer silence.Reset(connect.TimeoutOr(s.CLI, scanSilence))
		last = response
		return handle(response)
	})
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return last, nil
}

// printScanned is output.PrintEach while a progress line is shown.
func printScanned[T any](p *output.Printer, shown *terminal.Progress, items []T, text func(T) string) error {
	if len(items) == 0 {
		return nil
	}
	return shown.HideDuring(func() error { return output.PrintEach(p, items, text) })
}

func formatScanned(n int64) string { return humanize.Comma(n) + " keys" }

func lsCommand() *cli.Command {
	return &cli.Command{
		Name:      "ls",
		Usage:     "List one level of keys and folders",
		ArgsUsage: "[PREFIX]",
		Description: `Prints the keys that begin with PREFIX, up to the next "/". To list the contents of a
folder, end PREFIX with "/". Only keys that you may read appear. Keys need not begin
with "/": without PREFIX, the command lists the top level of all.

Examples:
  cleatctl ls
  cleatctl ls -l /app/`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "long", Aliases: []string{"l"}, Usage: "Print the size of the value, the revision and the lease before each key"},
			&cli.Int64Flag{Name: "limit", DefaultText: "no limit", Usage: "Print at most `N` keys and folders"},
			cmdline.ConsistencyFlag(),
		},
		Action: func(c *cli.Context) error { return withPrefix(c, c.Args().Slice(), listChildren) },
	}
}

func listChildren(s *connect.Session, prefix []byte) error {
	serializable, err := cmdline.Serializable(s.CLI)
	if err != nil {
		return err
	}
	r := &admin.ListRequest{Prefix: prefix, Limit: s.CLI.Int64("limit"), Serializable: serializable}
	found, long, shown := 0, s.CLI.Bool("long"), terminal.StartProgress(s.CLI, "listing", terminal.FormatEntries)
	if long {
		s.Out.SetHeading(fmt.Sprintf(childColumns, "SIZE", "REVISION", "LEASE", "KEY"))
	}
	last, err := receiveScan(s, browseClient(s).List, r, func(response *admin.ListResponse) error {
		children := output.Map(response.Children, func(c *admin.Child) listedChild {
			return listedChild{c.Key, c.Folder, c.ValueBytes, c.ModRevision, c.Lease}
		})
		found += len(children)
		shown.Add(len(children))
		return printScanned(s.Out, shown, children, func(c listedChild) string { return c.text(s.Out, long) })
	})
	shown.Close()
	switch {
	case err != nil:
		return fmt.Errorf("list the keys: %w", err)
	case len(last.Next) > 0:
		terminal.Note(s.CLI, "more keys follow: raise --limit")
	case found == 0:
		noteNoReadableKeys(s, prefix)
	}
	return nil
}

// noteNoReadableKeys explains an empty scan, which skips the keys that the user may not read.
func noteNoReadableKeys(s *connect.Session, prefix []byte) {
	keys := prefixSelection(string(prefix))
	if _, err := firstKey(s, keys, 0); cmdline.IsDenied(err) {
		terminal.Note(s.CLI, "%s, as far as this user may read", keys.absence())
		return
	}
	keys.noteAbsence(s, hasKeys)
}

const childColumns = "%8s %10s %16s  %s"

// listedChild is the JSON form of a key or folder.
type listedChild struct {
	Key      []byte `json:"key"`
	Folder   bool   `json:"folder"`
	Size     int64  `json:"size"`
	Revision int64  `json:"mod_revision,omitempty"`
	Lease    int64  `json:"lease,omitempty"`
}

func (c listedChild) text(p *output.Printer, long bool) string {
	if !long {
		return p.Escaped(c.Key)
	}
	size, revision, lease := "-", "-", "-"
	if !c.Folder {
		size, revision = fmt.Sprint(c.Size), fmt.Sprint(c.Revision)
	}
	if c.Lease != 0 {
		lease = hexid.Padded(uint64(c.Lease))
	}
	return fmt.Sprintf(childColumns, size, revision, lease, p.Escaped(c.Key))
}

// maxUsageDepth is the limit of members.
const maxUsageDepth = 64

func duCommand() *cli.Command {
	return &cli.Command{
		Name:      "du",
		Usage:     "Show which keys and folders take the most space",
		ArgsUsage: "[PREFIX]",
		Description: `Prints the largest folders and keys below PREFIX, and the total. LIVE is the size of the
current keys and values. HISTORY is that of old versions and deleted keys, which a
compaction removes. Sizes are uncompressed. Only keys that you may read count. A second
table has your quotas at, above and below PREFIX, which count LIVE and HISTORY together.

Without PREFIX it measures all keys, also those that do not begin with "/". To see who has
written a folder, use "cleatctl history --prefix"; "cleatctl top clients" shows who writes now.

Examples:
  cleatctl du
  cleatctl du /registry/ --depth 2 --limit 20`,
		Flags: []cli.Flag{
			&cli.IntFlag{Name: "depth", DefaultText: "descend while one folder dominates", Usage: "Show `N` levels below PREFIX; 0 shows only the total"},
			&cli.Int64Flag{Name: "limit", Value: 40, Usage: "Print the `N` largest entries, at most 10000"},
		},
		Action: func(c *cli.Context) error {
			if depth := c.Int("depth"); depth < 0 || depth > maxUsageDepth {
				return cmdline.Errorf("invalid --depth %d: use a number from 0 to %d", depth, maxUsageDepth)
			}
			return withPrefix(c, c.Args().Slice(), printSpaceUsage)
		},
	}
}

func printSpaceUsage(s *connect.Session, prefix []byte) error {
	response, err := measureKeys(s, prefix)
	if err != nil {
		return fmt.Errorf("measure the keys: %w", err)
	}
	u := spaceUsage{Revision: response.Revision, Total: spaceEntryOf(response.Total), Entries: output.Map(response.Entries, spaceEntryOf), Omitted: response.Omitted}
	quotas, err := listQuotas(s, prefix)
	if err != nil {
		return err
	}
	u.Quotas = quotas[:min(int64(len(quotas)), s.CLI.Int64("limit"))]
	if err := s.Out.Print(output.Result{JSON: u, Simple: u.print}); err != nil {
		return err
	}
	if u.Omitted > 0 && s.Out.Format != output.JSONFormat {
		terminal.Note(s.CLI, "the total includes %s more: raise --limit, or use a longer prefix", humanize.Comma(u.Omitted))
	}
	if len(u.Quotas) < len(quotas) {
		terminal.Note(s.CLI, "more quotas follow: raise --limit, or use a longer prefix")
	}
	switch {
	case string(prefix) == "/" && noteOutsideRoot(s, u.Total):
	case u.Total.Live+u.Total.History == 0:
		noteNoReadableKeys(s, prefix)
	}
	return nil
}

// maxUsageEntries is the limit of members.
const maxUsageEntries = 10_000

// noteOutsideRoot tells a user who takes "/" for the whole store what lies outside it. It
// reports whether anything does.
func noteOutsideRoot(s *connect.Session, inside spaceEntry) bool {
	shown := terminal.StartProgress(s.CLI, "measuring outside /", formatScanned)
	all, err := measure(s, shown, &admin.UsageRequest{Depth: 1, Limit: maxUsageEntries})
	shown.Close()
	if err != nil {
		terminal.Note(s.CLI, "keys need not begin with /: cleatctl du without a prefix measures all")
		return true
	}
	for _, e := range all.Entries {
		if string(e.Key) == "/" {
			inside = spaceEntryOf(e) // this one is of the same revision as the total
		}
	}
	total := spaceEntryOf(all.Total)
	outside := spaceEntry{Keys: total.Keys - inside.Keys, Live: total.Live - inside.Live, History: total.History - inside.History}
	if outside.Live+outside.History <= 0 {
		return false
	}
	terminal.Note(s.CLI, "not counted, because they do not begin with /: %s with %s, and %s of history; "+
		"cleatctl du without a prefix shows them",
		terminal.FormatKeys(outside.Keys), terminal.FormatBytes(outside.Live), terminal.FormatBytes(outside.History))
	return true
}

func measure(s *connect.Session, shown *terminal.Progress, r *admin.UsageRequest) (*admin.UsageResponse, error) {
	return receiveScan(s, browseClient(s).Usage, r, func(response *admin.UsageResponse) error {
		shown.Set(response.ScannedKeys, 0)
		return nil
	})
}

func measureKeys(s *connect.Session, prefix []byte) (*admin.UsageResponse, error) {
	shown := terminal.StartProgress(s.CLI, "measuring", formatScanned)
	defer shown.Close()
	measureTo := func(depth int, limit int64) (*admin.UsageResponse, error) {
		return measure(s, shown, &admin.UsageRequest{Prefix: prefix, Depth: int32(depth), Limit: limit})
	}
	limit := s.CLI.Int64("limit")
	if s.CLI.IsSet("depth") {
		return measureTo(s.CLI.Int("depth"), limit)
	}
	// This result only selects the depth: its deep entries displace small folders above them.
	largest, err := measureTo(maxUsageDepth, max(limit, maxUsageDepth))
	if err != nil {
		return nil, err
	}
	return measureTo(defaultUsageDepth(largest), limit)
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
	Quotas   []top.Limit  `json:"quotas,omitempty"`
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

func (u spaceUsage) print(p *output.Printer) {
	const columns = "%11s %8s %8s  %s"
	row := func(e spaceEntry, name string) {
		p.Linef(columns, humanize.Comma(e.Keys), terminal.FormatBytes(e.Live), terminal.FormatBytes(e.History), name)
	}
	p.Linef(columns, "KEYS", "LIVE", "HISTORY", "NAME")
	for _, e := range u.Entries {
		row(e, p.Escaped(e.Key))
	}
	row(u.Total, "(total)")
	printQuotas(p, u.Quotas)
}

func grepCommand() *cli.Command {
	return &cli.Command{
		Name:      "grep",
		Usage:     "Search keys and values for a regular expression",
		ArgsUsage: "PATTERN [PREFIX]",
		Description: `Prints each key whose name or value matches PATTERN, with the value around its first
match. The syntax is RE2's. Only keys that you may read are searched. The exit code is 0
even if nothing matches.

Examples:
  cleatctl grep -i 'db[0-9]+\.example' /app/
  cleatctl grep --keys '/tls$'`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "keys", Usage: "Search only the names of keys"},
			&cli.BoolFlag{Name: "values", Usage: "Search only the values"},
			&cli.BoolFlag{Name: "ignore-case", Aliases: []string{"i"}, Usage: "Match upper and lower case alike"},
			&cli.Int64Flag{Name: "limit", DefaultText: "no limit", Usage: "Print at most `N` keys"},
		},
		Action: func(c *cli.Context) error {
			if c.NArg() == 0 {
				return cmdline.Errorf("grep needs PATTERN")
			}
			if _, err := syntax.Parse(c.Args().First(), syntax.Perl); err != nil {
				return cmdline.Errorf(`%v: use RE2 syntax, or begin the pattern with \Q for literal text`, err)
			}
			return withPrefix(c, c.Args().Tail(), printMatches)
		},
	}
}

func printMatches(s *connect.Session, prefix []byte) error {
	keys, values := s.CLI.Bool("keys"), s.CLI.Bool("values")
	r := &admin.SearchRequest{Prefix: prefix, Pattern: s.CLI.Args().First(), Keys: keys || !values, Values: values || !keys, Limit: s.CLI.Int64("limit")}
	if s.CLI.Bool("ignore-case") {
		r.Pattern = "(?i)" + r.Pattern
	}
	found, shown := 0, terminal.StartProgress(s.CLI, "searching", formatScanned)
	last, err := receiveScan(s, browseClient(s).Search, r, func(response *admin.SearchResponse) error {
		matches := output.Map(response.Matches, func(m *admin.Match) keyMatch { return keyMatch{m.Key, m.Excerpt} })
		found += len(matches)
		shown.Set(response.ScannedKeys, 0)
		return printScanned(s.Out, shown, matches, func(m keyMatch) string { return m.text(s.Out) })
	})
	shown.Close()
	switch {
	case err != nil:
		return fmt.Errorf("search the keys: %w", err)
	case found == 0 && last.ScannedKeys == 0:
		noteNoReadableKeys(s, prefix)
	case found == 0:
		terminal.Note(s.CLI, "no key matches")
	case last.More:
		terminal.Note(s.CLI, "more keys match: raise --limit")
	}
	return nil
}

// keyMatch is the JSON form of a match.
type keyMatch struct {
	Key     []byte `json:"key"`
	Excerpt []byte `json:"excerpt,omitempty"`
}

func (m keyMatch) text(p *output.Printer) string {
	if len(m.Excerpt) == 0 {
		return p.Escaped(m.Key)
	}
	return p.Escaped(m.Key) + ": " + p.Escaped(m.Excerpt)
}
