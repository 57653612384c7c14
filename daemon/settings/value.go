// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/cleatd/cleat/internal/duration"
	"github.com/cleatd/cleat/internal/usertext"
)

// Set parses a value into c. On an error c is unchanged.
//
// Blanks around a value mean nothing, and neither does the line end that a file of
// Windows leaves there. Only a path keeps them, because it may name a file that exists.
func (s Setting) Set(c *Config, v string) error {
	if !s.isPath() {
		v = strings.TrimSpace(v)
	} else if strings.ContainsFunc(v, unicode.IsControl) {
		return fmt.Errorf("%q contains a line end or another control character; remove it", v)
	}
	switch p := s.field(c).(type) {
	case *string:
		*p = v
	case *[]string:
		*p = s.splitList(v)
	case *int:
		n, err := s.parseNumber(v, strconv.IntSize)
		if err != nil {
			return err
		}
		*p = int(n)
	case *int64:
		n, err := s.parseNumber(v, 64)
		if err != nil {
			return err
		}
		*p = n
	case *time.Duration:
		d, err := duration.Parse(v)
		if err != nil {
			return fmt.Errorf("%q is not a duration such as 500ms, 10m or 90d", v)
		}
		*p = d
	case *slog.Level:
		if strings.EqualFold(v, "warning") {
			v = "warn"
		}
		if err := p.UnmarshalText([]byte(v)); err != nil {
			return fmt.Errorf("%q is not one of debug, info, warn, error", v)
		}
	}
	return nil
}

// IsList reports whether the setting's value is a list.
func (s Setting) IsList() bool {
	_, is := s.field(new(Config)).(*[]string)
	return is
}

// pathSeparator matches the commas and spaces that precede an absolute path.
var pathSeparator = regexp.MustCompile(`[,\pZ]+/`)

// splitList splits a list at commas and spaces. The paths in a list are absolute, so they
// may contain both, except before a slash.
func (s Setting) splitList(v string) (list []string) {
	isSeparator := func(r rune) bool { return r == ',' || unicode.IsSpace(r) }
	if !s.isPath() {
		return append(list, strings.FieldsFunc(v, isSeparator)...)
	}
	return slices.AppendSeq(list, strings.FieldsFuncSeq(pathSeparator.ReplaceAllString(strings.TrimFunc(v, isSeparator), "\n/"), unicode.IsControl))
}

// listsPaths reports whether the setting is a list of FILE, or of FILE=PATTERN and PATTERN.
func (s Setting) listsPaths() bool {
	return s.Name == "trusted-ca-file" || s.Name == "trusted-ca-users"
}

// joinsElements reports whether an element of a list is probably several, as in ["a,b"].
func (s Setting) joinsElements(element string) bool {
	afterPath := element
	switch {
	case !s.listsPaths() || !strings.HasPrefix(element, "/"):
	case pathSeparator.MatchString(element) || strings.ContainsFunc(element, unicode.IsControl):
		return true
	case s.isPath():
		return false
	default:
		afterPath = element[strings.LastIndex(element, "=")+1:]
	}
	return strings.ContainsAny(afterPath, ", ")
}

func (s Setting) isPath() bool {
	return s.Name == "data-dir" || s.Name == "socket" || strings.HasSuffix(s.Name, "-file")
}

// parseNumber also reads the units of a setting in bytes or seconds.
func (s Setting) parseNumber(v string, bits int) (int64, error) {
	n, err := strconv.ParseInt(strings.ReplaceAll(v, "_", ""), 10, bits) // TOML allows 1_000
	switch {
	case err == nil:
		return n, nil
	case errors.Is(err, strconv.ErrRange):
		return 0, fmt.Errorf("%s is out of range", v)
	case strings.HasSuffix(s.Name, "-bytes"):
		return usertext.ParseSize(v)
	case s.Name == "auth-token-ttl":
		if ttl, err := duration.Seconds(v); err == nil {
			return ttl, nil
		}
		return 0, fmt.Errorf("%q is not a number of seconds, or a duration such as 5m", v)
	}
	return 0, fmt.Errorf("%q is not a whole number%s", v, usertext.WithoutSeparators(v))
}
