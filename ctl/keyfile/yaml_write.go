// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

const maxImplicitKey = 1000 // YAML allows 1,024 characters before a colon

// YAML returns the file as YAML. Its values survive editors that trim lines or convert line
// endings, and tools for YAML 1.1 read them as strings.
//
// It does not use the library's encoder, which leaves "no" unquoted in a node, writes invisible
// characters as they are, cannot read back a block that begins with a tab, and needs about six times
// the memory and CPU time.
func (f *File) YAML() []byte {
	var out []byte
	if f.HasPrefix {
		out = fmt.Appendf(out, "prefix: %s\n", yamlScalar(f.Prefix))
	}
	if f.Cluster != 0 {
		out = fmt.Appendf(out, "cluster: \"%x\"\n", f.Cluster)
	}
	if f.Revision != 0 {
		out = fmt.Appendf(out, "revision: %d\n", f.Revision)
	}
	out = append(out, "keys:"...)
	if len(f.Entries) == 0 && !f.hasOrigin() {
		out = append(out, " {}"...)
	}
	for _, entry := range f.Entries {
		out = fmt.Appendf(out, "\n  %s: %s", YAMLKey(entry.Name, "  "), YAMLValue(string(entry.Value), "    "))
	}
	if f.hasOrigin() {
		out = append(out, "\nend: true"...)
	}
	return append(out, '\n')
}

// YAMLKey returns a name as the key of a mapping whose lines begin with indent. A colon must follow.
func YAMLKey(name, indent string) string {
	key := yamlScalar(name)
	if len(key) > maxImplicitKey {
		return "? " + key + "\n" + indent
	}
	return key
}

// YAMLValue returns any bytes as a YAML scalar, with all invisible characters escaped. It keeps the
// lines of a text: in a literal block if everything is visible, and otherwise in quotes. Those lines
// begin with indent, which must be at least two spaces, and longer than that of the value's key.
func YAMLValue(text, indent string) string {
	body, newline := strings.CutSuffix(text, "\n")
	if !strings.Contains(text, "\n") || body == "" || !utf8.ValidString(body) {
		return yamlScalar(text)
	}
	if body != strings.TrimSpace(body) {
		return quoteLines(text, indent)
	}
	block := []byte("|")
	if !newline {
		block = append(block, '-')
	}
	for line := range strings.SplitSeq(body, "\n") {
		hasInvisible := strings.ContainsFunc(line, func(r rune) bool { return r != '\t' && invisible(r) })
		if hasInvisible || line != strings.TrimRight(line, " \t") {
			return quoteLines(text, indent)
		}
		block = append(block, '\n')
		if line != "" {
			block = append(append(block, indent...), line...)
		}
	}
	return string(block)
}

// YAMLFlowValue returns any bytes as a YAML scalar on one line, for use inside [] or {}.
func YAMLFlowValue(text string) string {
	if isPlain(text) && strings.ContainsAny(text, ",:") {
		return strconv.Quote(text)
	}
	return yamlScalar(text)
}

// quoteLines writes each line of a text on a line of its own, in double quotes. It escapes the line
// breaks that it adds, because YAML would fold them into spaces.
func quoteLines(text, indent string) string {
	if !strings.Contains(strings.TrimSuffix(text, "\n"), "\n") {
		return strconv.Quote(text)
	}
	out := []byte(`"`)
	for line := range strings.Lines(text) {
		margin := indent
		if line[0] == ' ' { // YAML drops the leading spaces of a line unless the first one is escaped
			margin = indent[1:] + `\`
		}
		quoted := strconv.Quote(line)
		out = fmt.Appendf(out, "\\\n%s%s", margin, quoted[1:len(quoted)-1])
	}
	return string(append(out, '"'))
}

func yamlScalar(text string) string {
	switch {
	case !utf8.ValidString(text):
		return "!!binary " + encodeBase64(text)
	case isPlain(text):
		return text
	case strings.ContainsAny(text, `"\`) && !strings.ContainsFunc(text, invisible):
		return "'" + strings.ReplaceAll(text, "'", "''") + "'"
	}
	return strconv.Quote(text) // for UTF-8, Go's escapes are a subset of YAML's
}

func invisible(r rune) bool { return !strconv.IsPrint(r) }

var yamlWords = strings.Fields("y n yes no on off true false null")

// isPlain reports whether every version of YAML reads the unquoted text as this string.
func isPlain(text string) bool {
	first, _ := utf8.DecodeRuneInString(text)
	special := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("/_-.:@=+, ", r)
	}
	return (unicode.IsLetter(first) || first == '/') && !strings.ContainsFunc(text, special) &&
		!strings.Contains(text, ": ") && text == strings.TrimRight(text, ": ") &&
		!slices.Contains(yamlWords, strings.ToLower(text))
}
