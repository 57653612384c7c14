// SPDX-License-Identifier: Apache-2.0

// Package output prints the results of cleatctl's commands, and writes the files that
// the user names.
//
// A command describes a Result in each format that it supports, and a Printer writes the
// one that --write-out selects. For etcdctl's commands, the bytes are etcdctl's. Messages
// are no results: packages terminal and cmdline print those.
package output

import (
	"bufio"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/usertext"
)

// The formats of etcdctl's -w.
const (
	SimpleFormat   = "simple"
	FieldsFormat   = "fields"
	JSONFormat     = "json"
	TableFormat    = "table"
	ProtobufFormat = "protobuf"
)

// The formats that each kind of command supports. A command that accepts any format prints
// its outcome as a line, or as an object in JSON.
var (
	KeyFormats      = []string{SimpleFormat, FieldsFormat, JSONFormat, ProtobufFormat}
	EndpointFormats = []string{SimpleFormat, FieldsFormat, JSONFormat, TableFormat}
	HeaderFormats   = []string{SimpleFormat, JSONFormat, ProtobufFormat} // etcdctl has no fields or table form
	AdminFormats    = []string{SimpleFormat, JSONFormat}                 // for commands that etcdctl does not have
	ListFormats     = []string{SimpleFormat, JSONFormat, TableFormat}
	AnyFormat       []string
)

// Result is a result in each format that its command supports. It is complete before
// printing begins, so that only the output itself can fail.
type Result struct {
	Simple  func(*Printer) // nil: the rows of table, with commas between the cells
	Fields  func(*Printer)
	JSON    any // nil: message
	Message proto.Message
	Table   Table
}

// OneLine is a Result's Simple for a single line.
func OneLine(format string, args ...any) func(*Printer) {
	return func(p *Printer) { p.Linef(format, args...) }
}

// JSONMessage is a message that is printed with protobuf's JSON mapping.
type JSONMessage struct{ message proto.Message }

// ProtoJSON makes a message print with protobuf's JSON mapping, not with Go's.
func ProtoJSON(m proto.Message) JSONMessage { return JSONMessage{m} }

func (m JSONMessage) MarshalJSON() ([]byte, error) { return protojson.Marshal(m.message) }

// With returns the message's fields and another one as one object.
func (m JSONMessage) With(name string, value any) (map[string]json.RawMessage, error) {
	fields := map[string]json.RawMessage{}
	raw, err := m.MarshalJSON()
	if err == nil {
		err = json.Unmarshal(raw, &fields)
	}
	if err == nil {
		fields[name], err = json.Marshal(value)
	}
	if err != nil {
		return nil, fmt.Errorf("write as JSON: %w", err)
	}
	return fields, nil
}

// Printer writes results to standard output. It may be used concurrently; each
// result is written as a whole.
type Printer struct {
	Format     string
	Hex        bool
	ValueOnly  bool
	alwaysJSON bool   // --json: everything is JSON
	forPerson  bool   // see ForPerson
	heading    string // PrintEach prints it once, before its first lines

	mu  sync.Mutex
	Out *bufio.Writer // under mu
}

// NewPrinter returns a printer for the format that the user has selected. It rejects a
// format that is not among forms.
func NewPrinter(c *cli.Context, forms []string) (*Printer, error) {
	form, err := Format(c)
	if err != nil {
		return nil, err
	}
	if forms != nil && !slices.Contains(forms, form) {
		return nil, cmdline.Errorf("%[2]s does not support -w %[1]s: use one of %[3]s", form, cmdline.CommandPath(c), strings.Join(forms, ", "))
	}
	p := &Printer{Format: form, Hex: c.Bool("hex"), alwaysJSON: c.Bool("json"), Out: bufio.NewWriter(c.App.Writer)}
	formatSelected := form != SimpleFormat || cmdline.SourceOf(c, "write-out") != cmdline.FromDefault
	p.forPerson = !formatSelected && terminal.IsTerminal(c.App.Writer)
	return p, nil
}

// Print writes one result and flushes it.
func (p *Printer) Print(a Result) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch p.Format {
	case SimpleFormat:
		if a.Simple != nil {
			a.Simple(p)
			break
		}
		for _, row := range a.Table[1:] {
			p.Linef("%s", strings.Join(row, ", "))
		}
	case FieldsFormat:
		a.Fields(p)
	case TableFormat:
		a.Table.write(p.Out)
	case JSONFormat:
		if a.JSON == nil {
			a.JSON = a.Message
		}
		text, err := json.Marshal(a.JSON)
		if err != nil {
			return fmt.Errorf("write as JSON: %w", err)
		}
		p.Linef("%s", text)
	case ProtobufFormat:
		raw, err := proto.Marshal(a.Message)
		if err != nil {
			return fmt.Errorf("write as protobuf: %w", err)
		}
		_, _ = p.Out.Write(raw)
	}
	if err := p.Out.Flush(); err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}

// Printf writes a line that is not part of a result.
func (p *Printer) Printf(format string, args ...any) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Linef(format, args...)
	return p.Out.Flush()
}

// PrintOutcome prints the result of a change: an object in JSON, otherwise a line.
func (p *Printer) PrintOutcome(done any, format string, args ...any) error {
	if p.Format == JSONFormat {
		return p.Print(Result{JSON: done})
	}
	return p.Printf(format, args...)
}

// PrintLine is PrintOutcome for commands whose output is plain text in etcdctl for
// all formats; only --json prints an object.
func (p *Printer) PrintLine(done any, format string, args ...any) error {
	if p.alwaysJSON {
		return p.PrintOutcome(done, format, args...)
	}
	return p.Printf(format, args...)
}

// HeaderMessage is a response of etcd's API.
type HeaderMessage interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// PrintHeaderOnly prints a response that has only a header; the simple format is one line.
func (p *Printer) PrintHeaderOnly(r HeaderMessage, format string, args ...any) error {
	return p.Print(Result{
		Message: r,
		Simple:  OneLine(format, args...),
		Fields:  func(p *Printer) { p.Header(r.GetHeader()) },
	})
}

// Linef adds a line to a result. Only the functions of a Result may call it; Print reports
// an error.
func (p *Printer) Linef(format string, args ...any) {
	fmt.Fprintf(p.Out, format+"\n", args...)
}

// Pair prints key and value in the simple format, a line each.
func (p *Printer) Pair(record *mvccpb.KeyValue) {
	if !p.ValueOnly {
		p.Linef("%s", p.bytes(record.GetKey()))
	}
	p.Linef("%s", p.bytes(record.GetValue()))
}

// bytes prints b unchanged, or with --hex as \x66\x6f\x6f.
func (p *Printer) bytes(b []byte) string {
	if !p.Hex {
		return string(b)
	}
	var text strings.Builder
	for _, each := range b {
		fmt.Fprintf(&text, `\x%02x`, each)
	}
	return text.String()
}

// Header prints a response's header in the fields format.
func (p *Printer) Header(h *pb.ResponseHeader) {
	p.Linef(`"ClusterID" : %s`, p.ID(h.GetClusterId()))
	p.Linef(`"MemberID" : %s`, p.ID(h.GetMemberId()))
	if h.GetRevision() > 0 {
		p.Linef(`"Revision" : %d`, h.GetRevision())
	}
	p.Linef(`"RaftTerm" : %d`, h.GetRaftTerm())
}

// Record prints a key-value pair in the fields format. prefix is "Prev" for the
// previous one.
func (p *Printer) Record(prefix string, r *mvccpb.KeyValue) {
	p.Linef(`"%sKey" : %q`, prefix, r.GetKey())
	p.Linef(`"%sCreateRevision" : %d`, prefix, r.GetCreateRevision())
	p.Linef(`"%sModRevision" : %d`, prefix, r.GetModRevision())
	p.Linef(`"%sVersion" : %d`, prefix, r.GetVersion())
	p.Linef(`"%sValue" : %q`, prefix, r.GetValue())
	p.Linef(`"%sLease" : %s`, prefix, p.Lease(r.GetLease()))
}

// ID formats the ID of a member or cluster: in decimal, unless --hex is set.
func (p *Printer) ID(id uint64) string {
	if p.Hex {
		return hexid.Short(id)
	}
	return fmt.Sprint(id)
}

// Lease formats the ID of a lease: in decimal, unless --hex is set.
func (p *Printer) Lease(id int64) string {
	if p.Hex {
		return hexid.Padded(uint64(id))
	}
	return fmt.Sprint(id)
}

// Lines calls Linef for each line.
func (p *Printer) Lines(all []string) {
	for _, line := range all {
		p.Linef("%s", line)
	}
}

// Action is the action of a command that opens no session, or several.
func Action(forms []string, action func(*cli.Context, *Printer) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		out, err := NewPrinter(c, forms)
		if err != nil {
			return err
		}
		return action(c, out)
	}
}

// Format returns the format of --write-out or --json. Two formats on the
// command line contradict each other; one in the environment is overridden.
func Format(c *cli.Context) (string, error) {
	form, wide, short := strings.ToLower(c.String("write-out")), cmdline.SourceOf(c, "write-out"), cmdline.SourceOf(c, "json")
	if !c.Bool("json") || wide > short {
		return form, nil
	}
	if wide == short && form != JSONFormat {
		return "", cmdline.Errorf("--json and --write-out %s cannot be combined", form)
	}
	return JSONFormat, nil
}

// PrintEach prints a line for each item, all at once: there may be millions. Only one
// goroutine may call it.
func PrintEach[T any](p *Printer, items []T, text func(T) string) error {
	if len(items) == 0 {
		return nil
	}
	lines := make([]string, len(items))
	for i, item := range items {
		if p.Format != JSONFormat {
			lines[i] = text(item)
			continue
		}
		raw, err := json.Marshal(item)
		if err != nil {
			return fmt.Errorf("write as JSON: %w", err)
		}
		lines[i] = string(raw)
	}
	if p.heading != "" {
		lines = slices.Insert(lines, 0, p.heading)
		p.heading = ""
	}
	return p.Printf("%s", strings.Join(lines, "\n"))
}

// Escaped returns a key or value as one line that is safe for a terminal.
func (p *Printer) Escaped(b []byte) string {
	if p.Hex {
		return p.bytes(b)
	}
	return usertext.Printable(string(b))
}
