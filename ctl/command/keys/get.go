// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/kube"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

func getCommand() *cli.Command {
	return &cli.Command{
		Name:      "get",
		Usage:     "Get a key or a range of keys",
		ArgsUsage: "KEY [RANGE_END]",
		Description: `Prints each key and its value on separate lines. RANGE_END is not part of the
range.

Examples:
  cleatctl get foo
  cleatctl get /home/ --prefix --keys-only
  cleatctl get foo --print-value-only --rev=4
  cleatctl get foo --at '10 minutes ago'
  cleatctl get /registry/pods/default/web --decode`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prefix", Usage: "Get all keys that begin with KEY"},
			&cli.BoolFlag{Name: "from-key", Usage: "Get all keys from KEY on"},
			&cli.Int64Flag{Name: "limit", DefaultText: "no limit", Usage: "Return at most `N` keys"},
			&cli.Int64Flag{Name: "rev", DefaultText: "the latest", Usage: "Read the state at revision `REV`"},
			&cli.StringFlag{Name: "at", Usage: "Read the state at `TIME` or a revision, such as '10 minutes ago', 14:00 or 2026-05-01T08:00"},
			cmdline.ConsistencyFlag(),
			&cli.StringFlag{Name: "order", Usage: "Sort `ORDER`: ASCEND or DESCEND"},
			&cli.StringFlag{Name: "sort-by", Usage: "Sort by `FIELD`: KEY, VERSION, CREATE, MODIFY or VALUE"},
			&cli.BoolFlag{Name: "keys-only", Usage: "Print keys without their values"},
			&cli.BoolFlag{Name: "count-only", Usage: "Print only the number of keys; requires -w fields, json or protobuf"},
			&cli.BoolFlag{Name: "print-value-only", Usage: "Print values without their keys; requires -w simple"},
			&cli.Int64Flag{Name: "min-create-rev", DefaultText: "any", Usage: "Only keys created at revision `REV` or later"},
			&cli.Int64Flag{Name: "max-create-rev", DefaultText: "any", Usage: "Only keys created at revision `REV` or earlier"},
			&cli.Int64Flag{Name: "min-mod-rev", DefaultText: "any", Usage: "Only keys last modified at revision `REV` or later"},
			&cli.Int64Flag{Name: "max-mod-rev", DefaultText: "any", Usage: "Only keys last modified at revision `REV` or earlier"},
			&cli.BoolFlag{Name: "decode", Usage: "Print Kubernetes objects as YAML, or with -w json as JSON"},
			&cli.BoolFlag{Name: "stream", Usage: "Receive a large range in chunks"},
		},
		Action: get,
	}
}

func get(c *cli.Context) error {
	op, err := getOp(c)
	if err != nil {
		return err
	}
	form, err := output.Format(c)
	if err != nil {
		return err
	}
	if c.Bool("count-only") && form == output.SimpleFormat {
		return cmdline.Errorf("--count-only needs -w fields, json or protobuf: the simple format has no count")
	}
	if c.Bool("print-value-only") && form != output.SimpleFormat {
		return cmdline.Errorf("--print-value-only needs -w simple")
	}
	if c.Bool("decode") && (form != output.SimpleFormat && form != output.JSONFormat || c.Bool("hex") || c.Bool("keys-only") || c.Bool("count-only")) {
		return cmdline.Errorf("--decode needs -w simple or json, and cannot be combined with --hex, --keys-only or --count-only")
	}
	if c.IsSet("at") && c.IsSet("rev") {
		return cmdline.Errorf("--at and --rev cannot be combined")
	}
	point, err := connect.PointFromFlag(c, "at")
	if err != nil {
		return err
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error { return getAt(ctx, s, op, point) })
}

// getAt reads the keys at a point in time, and tells which revision it has chosen. A nil
// point leaves the revision to op.
func getAt(ctx context.Context, s *connect.Session, op clientv3.Op, point *connect.Point) error {
	at, err := connect.Locate(ctx, s, point)
	if err != nil {
		return err
	}
	clientv3.WithRev(cmp.Or(at.Revision, op.Rev()))(&op)
	response, err := fetch(ctx, s, op)
	if err != nil {
		return err
	}
	shown := getResult(response)
	shown.JSON = struct {
		*pb.RangeResponse
		At connect.Moment `json:"at,omitzero"`
	}{response, at}
	if s.CLI.Bool("decode") {
		shown = decodedRange(response, at)
	}
	if point != nil && s.Out.Format != output.JSONFormat {
		terminal.Note(s.CLI, "at %v", at)
	}
	if len(response.GetKvs()) == 0 && !s.CLI.Bool("count-only") && terminal.StderrIsTerminal(s.CLI) {
		noteEmptyRange(s, op, response)
	}
	s.Out.ValueOnly = s.CLI.Bool("print-value-only")
	return s.Out.Print(shown)
}

func noteEmptyRange(s *connect.Session, op clientv3.Op, response *pb.RangeResponse) {
	switch keys := selectionOf(op); {
	case response.GetCount() > 0:
		terminal.Note(s.CLI, "the limits on revisions exclude %s", terminal.FormatKeys(response.GetCount()))
	case op.Rev() > 0:
		terminal.Note(s.CLI, "at revision %d, %s%s", op.Rev(), keys.absence(), keys.alternative(s, hadKeysAt(op.Rev())))
	default:
		keys.noteAbsence(s, hasKeys)
	}
}

func fetch(ctx context.Context, s *connect.Session, op clientv3.Op) (*pb.RangeResponse, error) {
	if !s.CLI.Bool("stream") {
		response, err := s.Do(ctx, op)
		return (*pb.RangeResponse)(response.Get()), err
	}
	pieces, err := s.GetStream(ctx, string(op.KeyBytes()), func(o *clientv3.Op) { *o = op })
	if err != nil {
		return nil, err
	}
	response, err := clientv3.GetStreamToGetResponse(pieces)
	return (*pb.RangeResponse)(response), err
}

func getOp(c *cli.Context) (clientv3.Op, error) {
	key, end, err := keyRange(c)
	if err != nil {
		return clientv3.Op{}, err
	}
	if c.Bool("keys-only") && c.Bool("count-only") {
		return clientv3.Op{}, cmdline.Errorf("--keys-only and --count-only cannot be combined")
	}
	serializable, err := cmdline.Serializable(c)
	if err != nil {
		return clientv3.Op{}, err
	}
	sorting, err := sortOption(c)
	if err != nil {
		return clientv3.Op{}, err
	}
	bounds, err := revisionBounds(c)
	if err != nil {
		return clientv3.Op{}, err
	}
	options := []clientv3.OpOption{clientv3.WithRange(end), clientv3.WithLimit(c.Int64("limit")), clientv3.WithRev(max(c.Int64("rev"), 0)), sorting}
	if serializable {
		options = append(options, clientv3.WithSerializable())
	}
	return clientv3.OpGet(key, slices.Concat(options, bounds, switchOptions(c))...), nil
}

// optionOfSwitch has the switches of put, get, del and watch that only turn on an option.
var optionOfSwitch = map[string]clientv3.OpOption{
	"count-only":      clientv3.WithCountOnly(),
	"ignore-lease":    clientv3.WithIgnoreLease(),
	"ignore-value":    clientv3.WithIgnoreValue(),
	"keys-only":       clientv3.WithKeysOnly(),
	"prev-kv":         clientv3.WithPrevKV(),
	"progress-notify": clientv3.WithProgressNotify(),
}

func switchOptions(c *cli.Context) (options []clientv3.OpOption) {
	for name, option := range optionOfSwitch {
		if c.Bool(name) {
			options = append(options, option)
		}
	}
	return options
}

func keyRange(c *cli.Context) (key, end string, err error) {
	if c.NArg() < 1 || c.NArg() > 2 {
		return "", "", cmdline.Errorf("%s needs KEY, or KEY and RANGE_END", c.Command.Name)
	}
	return cmdline.ParseRange(c, c.Args().Slice())
}

func sortOption(c *cli.Context) (clientv3.OpOption, error) {
	order, ok := map[string]clientv3.SortOrder{
		"": clientv3.SortNone, "ASC": clientv3.SortAscend, "ASCEND": clientv3.SortAscend, "DESC": clientv3.SortDescend, "DESCEND": clientv3.SortDescend,
	}[strings.TrimSuffix(strings.ToUpper(c.String("order")), "ING")]
	if !ok {
		return nil, cmdline.Errorf("invalid --order %q: use ASCEND or DESCEND", c.String("order"))
	}
	target, ok := map[string]clientv3.SortTarget{
		"": clientv3.SortByKey, "KEY": clientv3.SortByKey, "VERSION": clientv3.SortByVersion, "VALUE": clientv3.SortByValue,
		"CREATE": clientv3.SortByCreateRevision, "MODIFY": clientv3.SortByModRevision,
	}[strings.ToUpper(c.String("sort-by"))]
	if !ok {
		return nil, cmdline.Errorf("invalid --sort-by %q: use KEY, VERSION, CREATE, MODIFY or VALUE", c.String("sort-by"))
	}
	return clientv3.WithSort(target, order), nil
}

func revisionBounds(c *cli.Context) ([]clientv3.OpOption, error) {
	var options []clientv3.OpOption
	for _, bound := range []struct {
		name     string
		min, max func(int64) clientv3.OpOption
	}{
		{"create", clientv3.WithMinCreateRev, clientv3.WithMaxCreateRev},
		{"mod", clientv3.WithMinModRev, clientv3.WithMaxModRev},
	} {
		least, most := c.Int64("min-"+bound.name+"-rev"), c.Int64("max-"+bound.name+"-rev")
		if most > 0 && least > most {
			return nil, cmdline.Errorf("--min-%s-rev %d is above --max-%s-rev %d", bound.name, least, bound.name, most)
		}
		options = append(options, bound.min(max(least, 0)), bound.max(max(most, 0))) // 0 is no bound
	}
	return options, nil
}

func getResult(r *pb.RangeResponse) output.Result {
	return output.Result{
		Message: r,
		Simple: func(p *output.Printer) {
			for _, record := range r.GetKvs() {
				p.Pair(record)
			}
		},
		Fields: func(p *output.Printer) {
			p.Header(r.GetHeader())
			for _, record := range r.GetKvs() {
				p.Record("", record)
			}
			p.Linef(`"More" : %t`, r.GetMore())
			p.Linef(`"Count" : %d`, r.GetCount())
		},
	}
}

// decodedRecord is a record of get --decode. A value that is not from Kubernetes has neither
// Decoded nor Note.
type decodedRecord struct {
	*mvccpb.KeyValue
	Decoded json.RawMessage `json:"decoded,omitempty"`
	Note    string          `json:"note,omitempty"`
}

func decodedRange(r *pb.RangeResponse, at connect.Moment) output.Result {
	records := output.Map(r.GetKvs(), decodeRecord)
	return output.Result{
		Simple: func(p *output.Printer) {
			for i, record := range records {
				if !p.ValueOnly {
					p.Linef("%s", usertext.Printable(string(record.Key)))
				} else if i > 0 {
					p.Linef("---")
				}
				record.printValue(p)
			}
		},
		JSON: struct {
			*pb.RangeResponse
			Kvs []decodedRecord `json:"kvs,omitempty"`
			At  connect.Moment  `json:"at,omitzero"`
		}{r, records, at},
	}
}

func decodeRecord(record *mvccpb.KeyValue) decodedRecord {
	if v, ok := kube.Decode(record.Value); ok {
		return decodedRecord{record, v.JSON, v.Note}
	}
	var custom struct{ APIVersion, Kind string } // custom resources are stored as JSON
	if utf8.Valid(record.Value) && json.Unmarshal(record.Value, &custom) == nil && custom.APIVersion != "" && custom.Kind != "" {
		return decodedRecord{KeyValue: record, Decoded: record.Value}
	}
	return decodedRecord{KeyValue: record}
}

func (r decodedRecord) printValue(p *output.Printer) {
	if r.Note != "" {
		p.Linef("# %s", r.Note)
	}
	switch text, err := kube.YAML(r.Decoded); {
	case err == nil:
		_, _ = p.Out.Write(text) // Flush reports an error
	case r.Decoded != nil:
		p.Linef("# %v\n%s", err, usertext.Printable(string(r.Decoded)))
	case r.Note == "":
		p.Linef("%s", usertext.Printable(string(r.Value)))
	}
}
