// SPDX-License-Identifier: Apache-2.0

package render

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cleatd/cleat/internal/usertext"
)

// position matches the beginning of a template's error: the name with the line, and what
// was executed.
var position = regexp.MustCompile(`^template: (.*?:\d+)(?::\d+)?: (?:executing "[^"]*" at <(?s:.*?)>: )?(?:error calling \w+: )?`)

// withValue matches the errors of text/template that end with a value.
var withValue = regexp.MustCompile(`^(range can't iterate|can't use)`)

// explainTemplate returns the error as one line, with the file and line first and without
// values. A storeError is returned as it is, because the template is not its cause.
func explainTemplate(err error, v *view) error {
	if failed := (storeError{}); errors.As(err, &failed) {
		return failed
	}
	found := position.FindStringSubmatch(err.Error())
	if found == nil {
		return errors.New(usertext.Line(strings.TrimPrefix(err.Error(), "template: ")))
	}
	text := strings.TrimPrefix(err.Error(), found[0])
	if bad := (valueError{}); errors.As(err, &bad) {
		text = v.source(bad.value) + " " + bad.problem
	}
	if name, undefined := strings.CutPrefix(text, "function "); undefined && strings.HasSuffix(name, " not defined") {
		name = strings.Trim(strings.TrimSuffix(name, " not defined"), `"`)
		text += ": " + cmp.Or(missing[name], "the functions are "+functionNames())
	}
	if withValue.MatchString(text) {
		text = "range needs a list or a map: make one with split, json, gets or seq"
	}
	return errors.New(usertext.Line(found[1] + ": " + text))
}

// valueError is a text that a function cannot use. It may be a secret, so the message
// names its key instead.
type valueError struct{ value, problem string }

func (e valueError) Error() string { return "the value " + e.problem }

// source says in which key a text was read.
func (v *view) source(text string) string {
	var whole, part []string
	for _, pairs := range v.pairs {
		for _, p := range pairs {
			switch {
			case p.Value == text || strings.TrimRight(p.Value, "\r\n") == text:
				whole = append(whole, p.Key)
			case strings.Contains(p.Value, text) || strings.Contains(p.Key, text):
				part = append(part, p.Key)
			}
		}
	}
	slices.Sort(part)
	part = slices.Compact(part)
	switch {
	case len(whole) > 0:
		return "the value of " + quoteKey(slices.Min(whole))
	case len(part) == 1 && text != "":
		return "a part of the key " + quoteKey(part[0]) + " or of its value"
	}
	return fmt.Sprintf("a text of length %d", len(text))
}

// quoteKey returns a key for a message. A template may have made it of a long value.
func quoteKey(key string) string {
	const limit = 200
	if len(key) > limit {
		key = key[:limit] + "…"
	}
	return fmt.Sprintf("%q", key)
}
