// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"flag"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/urfave/cli/v2"
)

// txn and watch -i read lines that look like commands: put key "a value".

const maxWords = 10_000

// SplitWords splits a line at spaces. Single quotes keep their text as it is; double
// quotes allow the escapes of a Go string.
func SplitWords(line string) ([]string, error) {
	var out []string
	for {
		line = strings.TrimSpace(line)
		if line == "" {
			return out, nil
		}
		if len(out) == maxWords {
			return nil, Errorf("a line has more than 10,000 words: put a value with spaces in quotes")
		}
		word, rest, err := nextWord(line)
		if err != nil {
			return nil, err
		}
		out, line = append(out, word), rest
	}
}

func nextWord(line string) (word, rest string, err error) {
	switch line[0] {
	case '"':
		word, rest, ok := CutQuoted(line)
		if !ok {
			return "", "", Errorf("unterminated quote or invalid escape in %.200s", line)
		}
		return word, rest, nil
	case '\'':
		word, rest, found := strings.Cut(line[1:], "'")
		if !found {
			return "", "", Errorf("unterminated quote in %.200s", line)
		}
		return word, rest, nil
	}
	if first, _ := utf8.DecodeRuneInString(line); strings.ContainsRune("“”„‘’‚«»", first) {
		return "", "", Errorf("%.200s begins with a typographic quote: use \" or ', also around a word that has such a quote", line)
	}
	if end := strings.IndexAny(line, " \t"); end >= 0 {
		return line[:end], line[end:], nil
	}
	return line, "", nil
}

// CutQuoted removes the quoted Go string that text begins with, and returns its value.
func CutQuoted(text string) (value, rest string, ok bool) {
	quoted, err := strconv.QuotedPrefix(text)
	if err != nil {
		return "", text, false
	}
	value, err = strconv.Unquote(quoted)
	return value, text[len(quoted):], err == nil
}

// ParseLine parses the tokens after a command's name and returns the context for
// the command's action.
func ParseLine(c *cli.Context, command *cli.Command, tokens []string) (*cli.Context, error) {
	names := flagNames{}
	names.add(command.Flags)
	line, err := parseTokens(names, command, tokens)
	if err != nil {
		return nil, err
	}
	at := []level{{}, {name: command.Name, flags: names, command: command}}
	line.respellPrefix(at[1])
	set := flag.NewFlagSet(command.Name, flag.ContinueOnError)
	set.SetOutput(io.Discard)
	for _, each := range command.Flags {
		if err := each.Apply(set); err != nil {
			return nil, err
		}
	}
	var flags []string
	for _, each := range line.flags {
		flags = append(flags, each.text(names[each.name]))
	}
	if err := set.Parse(append(flags, placeArguments(at, line)...)); err != nil {
		return nil, Errorf("%s: %v", command.Name, err)
	}
	parsed := cli.NewContext(c.App, set, nil)
	parsed.Command = command
	return parsed, nil
}
