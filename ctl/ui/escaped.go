// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// escaped is any bytes. The page sees them as text with \xNN for those that are not
// printable, and for a space at either end or next to a slash, so users can read and type
// every key.
type escaped string

func (e escaped) MarshalText() ([]byte, error) {
	names := strings.Split(escape(string(e), ""), "/")
	for i, name := range names {
		names[i] = outerSpace.ReplaceAllLiteralString(name, `\x20`)
	}
	return []byte(strings.Join(names, "/")), nil
}

var outerSpace = regexp.MustCompile(`^ | $`)

func (e *escaped) UnmarshalText(text []byte) error {
	*e = escaped(unescape(string(text)))
	return nil
}

// escape leaves printable characters and those of keep, and a backslash unless it would
// begin an escape.
func escape(raw, keep string) string {
	var text strings.Builder
	for raw != "" {
		r, size := utf8.DecodeRuneInString(raw)
		_, ambiguous := escapeAt(raw)
		if ambiguous || r == utf8.RuneError || !strconv.IsPrint(r) && !strings.ContainsRune(keep, r) {
			for i := range size {
				fmt.Fprintf(&text, `\x%02x`, raw[i])
			}
		} else {
			text.WriteString(raw[:size])
		}
		raw = raw[size:]
	}
	return text.String()
}

func unescape(text string) string {
	raw := make([]byte, 0, len(text))
	for text != "" {
		if b, ok := escapeAt(text); ok {
			raw, text = append(raw, b), text[4:]
		} else {
			raw, text = append(raw, text[0]), text[1:]
		}
	}
	return string(raw)
}

func escapeAt(text string) (byte, bool) {
	if len(text) < 4 || text[:2] != `\x` {
		return 0, false
	}
	b, err := strconv.ParseUint(text[2:4], 16, 8)
	return byte(b), err == nil
}
