// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/cleatd/cleat/ctl/kube"
	"github.com/cleatd/cleat/ctl/plan"
)

// Browsers take seconds to lay out more text than this.
const (
	maxShownBytes = 512 << 10
	maxShownLines = 2000
)

// layout are the control characters that a browser shows and a text area preserves.
const layout = "\n\t"

type format struct {
	Name string `json:"name"`
	Text string `json:"text"`
}

// presentation is a value in all formats that suit it, the most readable first.
type presentation struct {
	kind, note string
	formats    []format
}

func present(value []byte) (p presentation) {
	add := func(name string, text []byte) { p.formats = append(p.formats, format{name, shorten(text)}) }
	decoded, isKubernetes := kube.Decode(value)
	p.kind, p.note = strings.TrimSpace(decoded.APIVersion+" "+decoded.Kind), decoded.Note
	if !isKubernetes {
		if asJSON, asYAML, ok := indent(value); ok {
			add("JSON", asJSON)
			add("YAML", asYAML)
		}
	} else if asJSON, asYAML, ok := indent(decoded.JSON); ok {
		add("YAML", asYAML)
		add("JSON", asJSON)
	}
	if plan.IsText(value) {
		add("Text", value)
	}
	add("Hex", []byte(hex.Dump(value[:min(len(value), maxShownBytes/4)]))) // which is longer than maxShownBytes if it is cut
	return p
}

// indent formats a JSON object or array. YAML comes first, because it limits the depth.
func indent(document []byte) (asJSON, asYAML []byte, ok bool) {
	document = bytes.TrimSpace(document)
	if !bytes.HasPrefix(document, []byte("{")) && !bytes.HasPrefix(document, []byte("[")) {
		return nil, nil, false
	}
	var indented bytes.Buffer
	asYAML, err := kube.YAML(document)
	if err != nil || json.Indent(&indented, document, "", "  ") != nil {
		return nil, nil, false
	}
	return append(indented.Bytes(), '\n'), asYAML, true
}

func shorten(raw []byte) string {
	text, _ := editable(raw[:min(len(raw), maxShownBytes)])
	if len(raw) > maxShownBytes {
		text += "\n… cleatctl get prints the rest."
	}
	return text
}

// editable returns a value for a text area, which would change carriage returns and
// invalid UTF-8, and hide other control characters.
func editable(value []byte) (text string, isEscaped bool) {
	hidden := func(r rune) bool { return !strconv.IsGraphic(r) && !strings.ContainsRune(layout, r) }
	if utf8.Valid(value) && !bytes.ContainsFunc(value, hidden) {
		return string(value), false
	}
	return escape(string(value), layout), true
}

// difference returns a unified diff of the values' most readable forms that differ.
func difference(before, after []byte) []string {
	var hunks []plan.Hunk
	if isCompact(before) && isCompact(after) || !plan.IsText(before) || !plan.IsText(after) {
		hunks = plan.CompareLines(readable(before), readable(after))
	}
	if hunks == nil {
		hunks = plan.CompareLines(before, after)
	}
	if hunks == nil {
		return []string{"No line differs."}
	}
	var lines []string
	terminated := bytes.HasSuffix(after, []byte("\n"))
	endDiffers := terminated != bytes.HasSuffix(before, []byte("\n"))
	for i, hunk := range hunks {
		if i > 0 {
			lines = append(lines, "…")
		}
		for _, line := range hunk {
			lines = append(lines, string(line.Op)+" "+shorten([]byte(escape(line.Text, layout))))
		}
	}
	if endDiffers && terminated {
		lines = append(lines, `\ a final newline is added`)
	} else if endDiffers {
		lines = append(lines, `\ the final newline is removed`)
	}
	if len(lines) > maxShownLines {
		return append(lines[:maxShownLines:maxShownLines], fmt.Sprintf("… and %d more lines", len(lines)-maxShownLines))
	}
	return lines
}

// isCompact reports whether a value is empty, or JSON without the whitespace that its
// readable form would hide. A final newline does not count.
func isCompact(value []byte) bool {
	var compact bytes.Buffer
	return len(value) == 0 || json.Compact(&compact, value) == nil && compact.Len() == len(bytes.TrimSuffix(value, []byte("\n")))
}

func readable(value []byte) []byte {
	decoded, _ := kube.Decode(value)
	if _, asYAML, ok := indent(decoded.JSON); ok {
		return asYAML
	}
	if asJSON, _, ok := indent(value); ok {
		return asJSON
	}
	if plan.IsText(value) {
		return value
	}
	return []byte(hex.Dump(value))
}
