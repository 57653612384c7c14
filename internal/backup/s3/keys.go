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

// ParseKeys reads a file in the syntax of [usertext.Assignments]. People also source such a file,
// so it refuses a key that a shell would plainly read differently. Errors do not quote the file.
func ParseKeys(raw []byte) (Keys, error) {
	values := map[string]string{}
	for a, err := range usertext.Assignments(bareExport.ReplaceAllString(string(usertext.Decode(raw)), "")) {
		switch {
		case err != nil:
			return Keys{}, err
		case a.Name != idVariable && a.Name != secretVariable && a.Name != tokenVariable:
		case expansion.MatchString(a.Source):
			return Keys{}, fmt.Errorf("line %d sets %s from a variable or a command: "+
				"write the value itself, in single quotes", a.Line, a.Name)
		case !literal.MatchString(a.Source):
			return Keys{}, fmt.Errorf("line %d has more than a plain word after %s=: "+
				"write one assignment on each line, with the value in single quotes", a.Line, a.Name)
		default:
			values[a.Name] = a.Value
		}
	}
	return ReadKeys(func(name string) string { return values[name] })
}

var (
	// bareExport matches a line that exports variables, and sets none.
	bareExport = regexp.MustCompile(`(?m)^[ \t]*export[ \t][\w \t]+(#.*)?\r?$`)
	expansion  = regexp.MustCompile("^\"?(\\$[A-Za-z_{(]|`)")
	// literal matches a value within one line that has no escapes, no inner quotes and no final semicolon.
	literal = regexp.MustCompile(`^('[^'\n]*'|"[^\\\n]*"|[^\s'"\\]*[^\s'"\\;]|)$`)
)
