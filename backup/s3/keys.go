// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/cleatd/cleat/internal/usertext"
)

// Keys are the credentials for a server. They must not be logged.
type Keys struct{ id, secret, token string }

// The variables that all clients of S3 read.
const (
	idVariable     = "AWS_ACCESS_KEY_ID"
	secretVariable = "AWS_SECRET_ACCESS_KEY"
	tokenVariable  = "AWS_SESSION_TOKEN"
)

// ErrNoKeys means that neither variable of the keys is set.
var ErrNoKeys = errors.New("no keys for the S3 server: put " + idVariable + "=… and " + secretVariable +
	"=… into /etc/credstore/cleatd.s3-keys, then restart cleatd; a command reads them from its environment")

// String hides the keys from a careless log message.
func (Keys) String() string { return "(hidden)" }

// GoString does the same for %#v.
func (k Keys) GoString() string { return k.String() }

// ReadKeys gets the keys from variables, such as with os.Getenv.
func ReadKeys(get func(string) string) (Keys, error) {
	k := Keys{
		id:     strings.TrimSpace(get(idVariable)),
		secret: strings.TrimSpace(get(secretVariable)),
		token:  strings.TrimSpace(get(tokenVariable)),
	}
	switch {
	case k.id == "" && k.secret == "":
		return Keys{}, ErrNoKeys
	case k.id == "":
		return Keys{}, errors.New(idVariable + " is missing beside " + secretVariable)
	case k.secret == "":
		return Keys{}, errors.New(secretVariable + " is missing beside " + idVariable)
	}
	return k, nil
}

// ParseKeys reads a file of assignments NAME=VALUE as a shell does, with its quotes,
// backslashes, comments and export. It expands nothing: it refuses a key that is plainly a
// variable or a command, and takes any other dollar sign literally. Like systemd, it accepts
// spaces around the equals sign. Errors do not quote the file.
func ParseKeys(raw []byte) (Keys, error) {
	values := map[string]string{}
	number := 0
	for line := range strings.Lines(string(usertext.Decode(raw))) {
		number++
		if err := parseAssignments(line, values); err != nil {
			return Keys{}, fmt.Errorf("line %d %w", number, err)
		}
	}
	return ReadKeys(func(name string) string { return values[name] })
}

var (
	assignment = regexp.MustCompile(`^(?:export\s+)?([\w.-]+)\s*=(\s*)`)
	bareExport = regexp.MustCompile(`^export(\s+\w+)+\s*(#.*)?$`)
	expansion  = regexp.MustCompile("^\"?(\\$[A-Za-z_{(]|`)")
)

// parseAssignments adds the assignments of a line to values. What follows the assignment
// of another variable than the keys need not be valid.
func parseAssignments(line string, values map[string]string) error {
	invalid := errors.New("is not NAME=VALUE")
	for line = strings.TrimSpace(line); line != "" && line[0] != '#' && !bareExport.MatchString(line); {
		match := assignment.FindStringSubmatch(line)
		if match == nil {
			return invalid
		}
		name, text := match[1], line[len(match[0]):]
		if match[2] != "" && strings.HasPrefix(text, "#") {
			text = ""
		}
		value, rest, complete := shellWord(text)
		invalid = nil
		switch {
		case name != idVariable && name != secretVariable && name != tokenVariable:
		case !complete:
			return fmt.Errorf("has an unclosed quote or a final backslash in %s", name)
		case expansion.MatchString(text):
			return fmt.Errorf("sets %s from a variable or a command: write the value itself, in single quotes", name)
		default:
			values[name] = value
			invalid = fmt.Errorf("has more than one word after %s=: put the value in single quotes", name)
		}
		line = strings.TrimLeft(rest, " \t;")
	}
	return nil
}

// shellWord returns the first word of text without its quotes, and what follows it. A
// semicolon ends it only before a space or the end.
func shellWord(text string) (word, rest string, complete bool) {
	var b strings.Builder
	var quote byte
	for i := 0; i < len(text); i++ {
		switch c, next := text[i], text[i+1:]; {
		case quote == 0 && (c == ' ' || c == '\t' || c == ';' && (next == "" || next[0] == ' ' || next[0] == '\t')):
			return b.String(), next, true
		case quote == 0 && (c == '"' || c == '\''):
			quote = c
		case quote != 0 && c == quote:
			quote = 0
		case c == '\\' && next == "":
			return "", "", false
		case c == '\\' && (quote == 0 || quote == '"' && strings.ContainsAny(next[:1], "$`\"\\")):
			b.WriteByte(next[0])
			i++
		default:
			b.WriteByte(c)
		}
	}
	return b.String(), "", quote == 0
}
