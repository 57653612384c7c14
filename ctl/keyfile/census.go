// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"bytes"
	"fmt"
	"strings"
)

// The parsers build a whole document, at about 200 bytes a node, before its keys can be counted. So
// a census first estimates the size of the document from its text, without allocating. It knows
// just enough of YAML, and thus of JSON, to tell structure from the text of values. It checks no
// syntax, and the exact limit of keys applies after parsing.
const (
	maxNodes = 5 * MaxKeys // a binary key in JSON has four
	// maxValues leaves room for the fields of an export.
	maxValues = MaxKeys + 16
)

var errTooManyNodes = fmt.Errorf("more than 5,000,000 names, values, lists, mappings and comments; %w", ErrTooLarge)

type census struct {
	rest   []byte
	nodes  int
	values int // each entry of a collection but the first adds one

	flow      int  // the open brackets
	column    int  // of rest
	token     int  // the column at which the current name or value begins, or -1
	continued bool // the next name or value begins with the tag or anchor before it
	entry     int  // the column of the last name or dash outside of brackets
	awaits    bool // that entry is a name, and nothing has followed it
}

// checkSize fails with ErrTooLarge if a text is too large to be parsed.
func checkSize(text []byte) error {
	for c := (census{rest: text, entry: -1}); len(c.rest) > 0; {
		c.next()
		if c.values > maxValues {
			return ErrTooLarge
		}
		if c.nodes > maxNodes {
			return errTooManyNodes
		}
	}
	return nil
}

// next consumes one token.
func (c *census) next() {
	switch first := c.rest[0]; {
	case first == '\n', first == '\r':
		c.rest, c.column, c.token, c.continued = c.rest[1:], 0, -1, false
	case first == ' ', first == '\t':
		c.skip(1)
	case first == '#':
		c.nodes++
		c.skip(lineLength(c.rest))
	case c.column == 0 && bytes.HasPrefix(c.rest, []byte("---")) && isBlankAt(c.rest, 3):
		c.skip(3)
	case c.flow > 0 && strings.IndexByte(",:]}", first) >= 0:
		c.separator(first)
	case c.flow == 0 && strings.IndexByte("-?:", first) >= 0 && isBlankAt(c.rest, 1):
		c.indicator(first)
	default:
		c.node(first)
	}
}

func (c *census) separator(first byte) {
	switch first {
	case ',':
		c.values++
	case ']', '}':
		c.flow--
	}
	c.skip(1)
}

// indicator counts an entry of a collection without brackets. One that is indented no further than
// the previous entry is not the first of its collection, except a dash below its name.
func (c *census) indicator(first byte) {
	column := c.column
	beginsLine := c.token < 0
	if first == ':' && !beginsLine {
		column = c.token
	}
	explicitValue := first == ':' && beginsLine
	if column <= c.entry && !explicitValue && !(first == '-' && c.awaits && column == c.entry) {
		c.values++
	}
	c.nodes++ // the collection, or an empty value
	c.entry, c.awaits, c.token = column, first == ':', -1
	c.skip(1)
}

func (c *census) node(first byte) {
	if !c.continued && c.flow == 0 {
		c.token = c.column
	}
	c.continued = first == '&' || first == '!'
	if c.continued {
		c.skip(c.wordLength())
		return
	}
	c.nodes++
	c.awaits = false
	switch {
	case first == '[', first == '{':
		c.flow++
		c.skip(1)
	case first == '"', first == '\'':
		c.skip(quotedLength(c.rest))
	case c.flow == 0 && (first == '|' || first == '>'):
		c.skip(lineLength(c.rest))
		c.skipIndentedLines()
	default:
		c.skip(c.plainLength())
		if c.flow == 0 && c.entry >= 0 && !bytes.HasPrefix(c.rest, []byte(":")) { // its further lines may begin with a quote or a bracket
			c.skip(lineLength(c.rest))
			c.skipIndentedLines()
		}
	}
}

func (c *census) skip(length int) { c.rest, c.column = c.rest[length:], c.column+length }

// skipIndentedLines moves from the end of a line to the end of a block of text.
func (c *census) skipIndentedLines() {
	for len(c.rest) > 0 {
		line := c.rest[1:][:lineLength(c.rest[1:])]
		if text := bytes.TrimLeft(line, " "); len(text) > 0 && len(line)-len(text) <= c.entry {
			return
		}
		c.skip(1 + len(line))
	}
}

func (c *census) wordLength() (n int) {
	for n = 1; !isBlankAt(c.rest, n) && !c.endsInBrackets(n); n++ {
	}
	return n
}

// plainLength returns the length of an unquoted text, within its line.
func (c *census) plainLength() (n int) {
	for n = 1; n < len(c.rest); n++ {
		b := c.rest[n]
		if b == '\n' || b == '\r' || b == ':' && isBlankAt(c.rest, n+1) || b == '#' && isBlankAt(c.rest, n-1) || c.endsInBrackets(n) {
			break
		}
	}
	return n
}

func (c *census) endsInBrackets(at int) bool {
	return c.flow > 0 && strings.IndexByte(",[]{}", c.rest[at]) >= 0
}

func quotedLength(text []byte) int {
	for n, quote := 1, text[0]; n < len(text); n++ {
		switch {
		case quote == '"' && text[n] == '\\', quote == '\'' && bytes.HasPrefix(text[n:], []byte("''")):
			n++
		case text[n] == quote:
			return n + 1
		}
	}
	return len(text)
}

func lineLength(text []byte) int {
	if n := bytes.IndexAny(text, "\r\n"); n >= 0 {
		return n
	}
	return len(text)
}

func isBlankAt(text []byte, at int) bool {
	return at >= len(text) || strings.IndexByte(" \t\r\n", text[at]) >= 0
}
