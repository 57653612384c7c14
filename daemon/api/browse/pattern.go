// SPDX-License-Identifier: Apache-2.0

package browse

import (
	"bytes"
	"regexp"
	"regexp/syntax"
)

// A match takes time in proportion to the size of the pattern times the length of the
// text. Above maxDirectWork it reads the text through a pacedReader, which is slower
// but can be throttled and canceled.
const maxPatternBytes, maxPatternSize, maxDirectWork = 1024, 2000, 256 << 10

type pattern struct {
	regexp  *regexp.Regexp
	size    int
	prefix  []byte // the literal prefix of every match
	literal bool   // the prefix is the whole match
	spend   func(work int) error
}

func compile(text string, spend func(work int) error) (*pattern, error) {
	if len(text) > maxPatternBytes {
		return nil, invalid("the pattern has %d bytes, and the maximum is %d", len(text), maxPatternBytes)
	}
	parsed, err := syntax.Parse(text, syntax.Perl)
	if err != nil {
		return nil, invalid("%v", err)
	}
	size := expandedSize(parsed)
	if size > maxPatternSize {
		return nil, invalid("the pattern expands to %d elements, and the maximum is %d: use smaller repeat counts", size, maxPatternSize)
	}
	compiled, err := regexp.Compile(text)
	if err != nil {
		return nil, invalid("%v", err)
	}
	prefix, literal := compiled.LiteralPrefix()
	return &pattern{regexp: compiled, size: size, prefix: []byte(prefix), literal: literal, spend: spend}, nil
}

// expandedSize estimates the instructions of a pattern without compiling it.
func expandedSize(r *syntax.Regexp) int {
	if r.Op == syntax.OpLiteral {
		return len(r.Rune)
	}
	size := 0
	for _, sub := range r.Sub {
		size += expandedSize(sub)
	}
	if r.Op == syntax.OpRepeat {
		size *= max(r.Min, r.Max, 1)
	}
	return size + 1
}

// find returns the bounds of the first match, or nil.
func (p *pattern) find(text []byte) ([]int, error) {
	if !bytes.Contains(text, p.prefix) {
		return nil, nil
	}
	if p.literal {
		return p.regexp.FindIndex(text), nil
	}
	if len(text) <= maxDirectWork/p.size {
		return p.regexp.FindIndex(text), p.spend(len(text) * p.size)
	}
	r := &pacedReader{pattern: p, text: bytes.NewReader(text)}
	at := p.regexp.FindReaderIndex(r)
	return at, r.err
}

type pacedReader struct {
	*pattern
	text *bytes.Reader
	err  error // package regexp takes any error for the end of the text
}

func (r *pacedReader) ReadRune() (rune, int, error) {
	if r.err == nil {
		r.err = r.spend(r.size)
	}
	if r.err != nil {
		return 0, 0, r.err
	}
	return r.text.ReadRune()
}
