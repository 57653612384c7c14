// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bufio"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/usertext"
)

// The formats of etcdctl's -w.
const (
	simpleFormat   = "simple"
	fieldsFormat   = "fields"
	jsonFormat     = "json"
	tableFormat    = "table"
	protobufFormat = "protobuf"
)

// The formats that each kind of command supports. A command that accepts any format prints
// its outcome as a line, or as an object in JSON.
var (
	keyFormats      = []string{simpleFormat, fieldsFormat, jsonFormat, protobufFormat}
	endpointFormats = []string{simpleFormat, fieldsFormat, jsonFormat, tableFormat}
	headerFormats   = []string{simpleFormat, jsonFormat, protobufFormat} // etcdctl has no fields or table form
	adminFormats    = []string{simpleFormat, jsonFormat}                 // for commands that etcdctl does not have
	listFormats     = []string{simpleFormat, jsonFormat, tableFormat}
	anyFormat       []string
)

// printable is a result in each format that its command supports. It is complete before
// printing begins, so that only the output itself can fail.
type printable struct {
	simple  func(*printer) // nil: the rows of table, with commas between the cells
	fields  func(*printer)
	json    any // nil: message
	message proto.Message
	table   table
}

func oneLine(format string, args ...any) func(*printer) {
	return func(p *printer) { p.linef(format, args...) }
}

// jsonMessage is a message that is printed with protobuf's JSON mapping.
type jsonMessage struct{ message proto.Message }

// protoJSON makes a message print with protobuf's JSON mapping, not with Go's.
func protoJSON(m proto.Message) jsonMessage { return jsonMessage{m} }

func (m jsonMessage) MarshalJSON() ([]byte, error) { return protojson.Marshal(m.message) }

// with returns the message's fields and another one as one object.
func (m jsonMessage) with(name string, value any) (map[string]json.RawMessage, error) {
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

// printer writes results to standard output. It may be used concurrently; each
// result is written as a whole.
type printer struct {
	format     string
	hex        bool
	valueOnly  bool
	alwaysJSON bool // --json: everything is JSON

	mu  sync.Mutex
	out *bufio.Writer // under mu
}

// newPrinter rejects a format that the command does not support.
func newPrinter(c *cli.Context, forms []string) (*printer, error) {
	form, err := outputFormat(c)
	if err != nil {
		return nil, err
	}
	if forms != nil && !slices.Contains(forms, form) {
		return nil, usageErrorf("%[2]s does not support -w %[1]s: use one of %[3]s", form, commandPath(c), strings.Join(forms, ", "))
	}
	return &printer{format: form, hex: c.Bool("hex"), alwaysJSON: c.Bool("json"), out: bufio.NewWriter(c.App.Writer)}, nil
}

// print writes one result and flushes it.
func (p *printer) print(a printable) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch p.format {
	case simpleFormat:
		if a.simple != nil {
			a.simple(p)
			break
		}
		for _, row := range a.table[1:] {
			p.linef("%s", strings.Join(row, ", "))
		}
	case fieldsFormat:
		a.fields(p)
	case tableFormat:
		a.table.write(p.out)
	case jsonFormat:
		if a.json == nil {
			a.json = a.message
		}
		text, err := json.Marshal(a.json)
		if err != nil {
			return fmt.Errorf("write as JSON: %w", err)
		}
		p.linef("%s", text)
	case protobufFormat:
		raw, err := proto.Marshal(a.message)
		if err != nil {
			return fmt.Errorf("write as protobuf: %w", err)
		}
		_, _ = p.out.Write(raw)
	}
	if err := p.out.Flush(); err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}

// printf writes a line that is not part of a result.
func (p *printer) printf(format string, args ...any) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.linef(format, args...)
	return p.out.Flush()
}

// printOutcome prints the result of a change: an object in JSON, otherwise a line.
func (p *printer) printOutcome(done any, format string, args ...any) error {
	if p.format == jsonFormat {
		return p.print(printable{json: done})
	}
	return p.printf(format, args...)
}

// printLine is printOutcome for commands whose output is plain text in etcdctl for
// all formats; only --json prints an object.
func (p *printer) printLine(done any, format string, args ...any) error {
	if p.alwaysJSON {
		return p.printOutcome(done, format, args...)
	}
	return p.printf(format, args...)
}

type headerMessage interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// printHeaderOnly prints a response that has only a header; the simple format is one line.
func (p *printer) printHeaderOnly(r headerMessage, format string, args ...any) error {
	return p.print(printable{
		message: r,
		simple:  oneLine(format, args...),
		fields:  func(p *printer) { p.header(r.GetHeader()) },
	})
}

// linef writes to the buffer; Flush reports an error.
func (p *printer) linef(format string, args ...any) {
	fmt.Fprintf(p.out, format+"\n", args...)
}

// pair prints key and value in the simple format, a line each.
func (p *printer) pair(record *mvccpb.KeyValue) {
	if !p.valueOnly {
		p.linef("%s", p.bytes(record.GetKey()))
	}
	p.linef("%s", p.bytes(record.GetValue()))
}

// bytes prints b unchanged, or with --hex as \x66\x6f\x6f.
func (p *printer) bytes(b []byte) string {
	if !p.hex {
		return string(b)
	}
	var text strings.Builder
	for _, each := range b {
		fmt.Fprintf(&text, `\x%02x`, each)
	}
	return text.String()
}

func (p *printer) header(h *pb.ResponseHeader) {
	p.linef(`"ClusterID" : %s`, p.id(h.GetClusterId()))
	p.linef(`"MemberID" : %s`, p.id(h.GetMemberId()))
	if h.GetRevision() > 0 {
		p.linef(`"Revision" : %d`, h.GetRevision())
	}
	p.linef(`"RaftTerm" : %d`, h.GetRaftTerm())
}

// record prints a key-value pair in the fields format. prefix is "Prev" for the
// previous one.
func (p *printer) record(prefix string, r *mvccpb.KeyValue) {
	p.linef(`"%sKey" : %q`, prefix, r.GetKey())
	p.linef(`"%sCreateRevision" : %d`, prefix, r.GetCreateRevision())
	p.linef(`"%sModRevision" : %d`, prefix, r.GetModRevision())
	p.linef(`"%sVersion" : %d`, prefix, r.GetVersion())
	p.linef(`"%sValue" : %q`, prefix, r.GetValue())
	p.linef(`"%sLease" : %s`, prefix, p.lease(r.GetLease()))
}

func (p *printer) id(id uint64) string {
	if p.hex {
		return hexid.Short(id)
	}
	return fmt.Sprint(id)
}

func (p *printer) lease(id int64) string {
	if p.hex {
		return hexid.Padded(uint64(id))
	}
	return fmt.Sprint(id)
}

// table is drawn as etcdctl draws it. The first row is the heading.
type table [][]string

// tableOf returns a table with a row for each item.
func tableOf[T any](items []T, row func(T) []string, heading ...string) table {
	return append(table{heading}, mapped(items, row)...)
}

// mapped converts each item. The result is never nil, so JSON shows none as [].
func mapped[T, R any](items []T, convert func(T) R) []R {
	converted := make([]R, len(items))
	for i, item := range items {
		converted[i] = convert(item)
	}
	return converted
}

func (t table) write(out *bufio.Writer) {
	widths := make([]int, len(t[0]))
	for _, row := range t {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	rule(out, widths, "┌", "┬", "┐")
	for i, row := range t {
		for column, cell := range row {
			if i == 0 {
				cell = strings.ToUpper(strings.ReplaceAll(cell, "_", " "))
			}
			_, _ = out.WriteString("│ " + pad(cell, widths[column], i == 0) + " ")
		}
		_, _ = out.WriteString("│\n")
		if i == 0 && len(t) > 1 {
			rule(out, widths, "├", "┼", "┤")
		}
	}
	rule(out, widths, "└", "┴", "┘")
}

func rule(out *bufio.Writer, widths []int, left, middle, right string) {
	cells := make([]string, len(widths))
	for i, width := range widths {
		cells[i] = strings.Repeat("─", width+2)
	}
	_, _ = out.WriteString(left + strings.Join(cells, middle) + right + "\n")
}

func pad(cell string, width int, centred bool) string {
	space := width - utf8.RuneCountInString(cell)
	left := space
	if centred {
		left = space / 2
	}
	return strings.Repeat(" ", left) + cell + strings.Repeat(" ", space-left)
}

func note(c *cli.Context, format string, args ...any) {
	fmt.Fprintf(c.App.ErrWriter, "cleatctl: %s\n", usertext.Line(fmt.Sprintf(format, args...)))
}

func (p *printer) lines(all []string) {
	for _, line := range all {
		p.linef("%s", line)
	}
}

// printingAction is the action of a command that opens no session, or several.
func printingAction(forms []string, action func(*cli.Context, *printer) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		out, err := newPrinter(c, forms)
		if err != nil {
			return err
		}
		return action(c, out)
	}
}
