// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bufio"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/hexid"
)

// The forms of etcdctl's -w.
const (
	simpleFormat   = "simple"
	fieldsFormat   = "fields"
	jsonFormat     = "json"
	tableFormat    = "table"
	protobufFormat = "protobuf"
)

// The forms that kinds of commands offer. What a command with any form did is a
// line, or an object in JSON.
var (
	keyFormats      = []string{simpleFormat, fieldsFormat, jsonFormat, protobufFormat}
	endpointFormats = []string{simpleFormat, fieldsFormat, jsonFormat, tableFormat}
	anyFormat       []string
)

// printable is a result in each format that its command supports. It is complete before
// printing begins, so that only the output itself can fail.
type printable struct {
	simple, fields func(*printer)
	json           any
	message        proto.Message
	table          func() table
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

// print writes one answer and flushes it.
func (p *printer) print(a printable) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch p.format {
	case simpleFormat:
		a.simple(p)
	case fieldsFormat:
		a.fields(p)
	case tableFormat:
		a.table().write(p.out)
	case jsonFormat:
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

// printf writes a line that is not part of an answer.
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
		text.WriteString(`\x` + hex.EncodeToString([]byte{each}))
	}
	return text.String()
}

// header prints the response header in the fields format.
func (p *printer) header(h *pb.ResponseHeader) {
	ids := "%d"
	if p.hex {
		ids = "%x"
	}
	p.linef(`"ClusterID" : `+ids, h.GetClusterId())
	p.linef(`"MemberID" : `+ids, h.GetMemberId())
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

// lease formats a lease ID for the fields format.
func (p *printer) lease(id int64) string {
	if p.hex {
		return hexid.Padded(uint64(id))
	}
	return fmt.Sprint(id)
}

// table is drawn as etcdctl draws it. The first row is the heading.
type table [][]string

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
