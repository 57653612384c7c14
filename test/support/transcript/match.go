// SPDX-License-Identifier: Apache-2.0

package transcript

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Kinds of text that differ between two runs of a command.
const (
	ellipsis = `…`
	version  = `\b\d+\.\d+\.\d+(?:[~+]dev(?:\.\w+)*|\.dirty)?(?:-\d+)?\b`
	date     = `\b\d{4}-\d\d-\d\d(?:T\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)?)?|\b\d{8}T\d{6}(?:\.\d+)?Z`
	clock    = `\b\d\d:\d\d(?::\d\d(?:\.\d+)?)?\b`
	size     = `\b\d+(?:\.\d+)? ?(?:[kKMGT]i?)?B\b`
	duration = `\b(?:\d+(?:\.\d+)? ?(?:ns|µs|ms|s|min|m|h|d|(?:second|minute|hour|day|week|month|year)s?))+\b`
	id       = `\b[0-9a-f]{12,}\b`
	number   = `\b\d+(?:[.,]\d+)*\b`
	role     = `\b(?:leader|voter)\b`

	// These do not vary, but contain what looks like a version or a number. A port with five
	// digits is a client's, and does vary. A number alone on its line is the value of a key.
	address = `\b\d+\.\d+\.\d+\.\d+(?::\d{1,4})?\b`
	value   = `^\d{1,11}\n`

	// abbreviated is a word whose end the page leaves out, such as a token.
	abbreviated = `[\w.-]+…`
)

// Values maps the words that stand for a value in a page to that value in this run.
type Values map[string]string

// Fill replaces the words that stand for a value.
func (v Values) Fill(text string) string {
	longestFirst := func(a, b string) int { return cmp.Or(len(b)-len(a), strings.Compare(a, b)) }
	var pairs []string
	for _, word := range slices.SortedFunc(maps.Keys(v), longestFirst) {
		pairs = append(pairs, word, v[word])
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

// Match reports whether a terminal shows this output, and returns the values that it has.
func (o Output) Match(printed string) (Values, bool) {
	kinds := []string{abbreviated, ellipsis, address, value, version, date, clock, size, duration, id}
	if o.NumbersVary {
		kinds = append(kinds, number)
	}
	if o.LeaderVaries {
		kinds = append(kinds, role)
	}
	p := pattern{kinds: kinds, anyKind: regexp.MustCompile("(" + strings.Join(kinds, ")|(") + ")")}
	for line := range strings.Lines(normalize(o.Text)) {
		p.addLine(line)
	}
	found := regexp.MustCompile(`\A` + p.expression + `\z`).FindStringSubmatch(normalize(Visible(printed)))
	if found == nil {
		return nil, false
	}
	values := Values{}
	for i, word := range p.words {
		values[word] = found[i+1]
	}
	return values, true
}

// pattern builds the regular expression of an output.
type pattern struct {
	kinds   []string
	anyKind *regexp.Regexp // has a group for each of kinds

	expression string
	words      []string // one for each group of expression
}

func (p *pattern) addLine(line string) {
	if line == ellipsis+"\n" {
		p.expression += `(?:.*\n)*`
		return
	}
	done := 0
	for _, at := range p.anyKind.FindAllStringSubmatchIndex(line, -1) {
		p.expression += regexp.QuoteMeta(line[done:at[0]])
		done = at[1]
		for i, kind := range p.kinds {
			if at[2+2*i] >= 0 {
				p.addWord(line[at[0]:at[1]], kind)
			}
		}
	}
	p.expression += regexp.QuoteMeta(line[done:])
}

func (p *pattern) addWord(word, kind string) {
	switch kind {
	case abbreviated:
		p.expression += "(" + regexp.QuoteMeta(strings.TrimSuffix(word, ellipsis)) + `\S*)`
		p.words = append(p.words, word)
	case id:
		p.expression += "(" + id + ")"
		p.words = append(p.words, word)
	case ellipsis:
		p.expression += `.*`
	case address, value:
		p.expression += regexp.QuoteMeta(word)
	default:
		p.expression += "(?:" + kind + ")"
	}
}

// jsonSpace matches the space that protojson puts after a comma in some builds and not in others.
var jsonSpace = regexp.MustCompile(`, (["{])`)

// normalize leaves one space between words and none between JSON's fields, and drops blank lines.
func normalize(text string) string {
	var lines strings.Builder
	for line := range strings.Lines(strings.ToValidUTF8(text, "?")) {
		if words := strings.Fields(line); len(words) > 0 {
			lines.WriteString(strings.Join(words, " ") + "\n")
		}
	}
	return jsonSpace.ReplaceAllString(lines.String(), ",$1")
}

var (
	escapeSequence = regexp.MustCompile(`\x1b\[[0-9;?]*[A-Za-z]`)
	lineEnd        = regexp.MustCompile(`\r+\n`)
	overwritten    = regexp.MustCompile(`(?m)^.*\r`)
)

// Visible returns what a terminal shows of the printed bytes: no colours, and of a line that
// was overwritten, such as a progress report, only the last text.
func Visible(printed string) string {
	text := escapeSequence.ReplaceAllString(printed, "")
	text = lineEnd.ReplaceAllString(text, "\n")
	return overwritten.ReplaceAllString(text, "")
}
