// SPDX-License-Identifier: Apache-2.0

package accesslog

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
)

// Rules decide which accesses are logged. The first rule that matches decides; an access
// that none matches is not logged. Without rules everything is.
type Rules []rule

type rule struct {
	reads, writes bool // neither: do not log
	user          string
	prefix        string
}

// ParseRules reads rules such as "writes", "all:secret/" or "none@backup".
func ParseRules(texts []string) (Rules, error) {
	var rules Rules
	for _, text := range texts {
		r, known := parseRule(text)
		if !known {
			return nil, fmt.Errorf("%q is no rule: write all, reads, writes or none, then @USER and :PREFIX if it is only for them, such as reads:secret/ or none@backup", text)
		}
		rules = append(rules, r)
	}
	return rules, nil
}

func parseRule(text string) (r rule, known bool) {
	head, prefix, hasPrefix := strings.Cut(text, ":")
	kind, user, hasUser := strings.Cut(head, "@")
	switch kind {
	case "all":
		r.reads, r.writes = true, true
	case "reads":
		r.reads = true
	case "writes":
		r.writes = true
	case "none":
	default:
		return r, false
	}
	r.user, r.prefix = user, prefix
	return r, hasPrefix == (prefix != "") && hasUser == (user != "")
}

// Log reports whether an access is logged: if the rules want one of its keys.
func (rules Rules) Log(a *Access) bool {
	if len(rules) == 0 {
		return true
	}
	if len(a.Keys) == 0 {
		return rules.wants(a.User, a.Write, Range{})
	}
	return slices.ContainsFunc(a.Keys, func(r Range) bool { return rules.wants(a.User, a.Write, r) }) ||
		slices.ContainsFunc(a.Reads, func(r Range) bool { return rules.wants(a.User, false, r) })
}

// wantedFirst returns the keys of an access, beginning with those that a rule is for.
func (rules Rules) wantedFirst(a *Access) []Range {
	var wanted, others []Range
	for _, r := range a.Keys {
		if rules.wants(a.User, false, r) || a.Write && rules.wants(a.User, true, r) {
			wanted = append(wanted, r)
		} else {
			others = append(others, r)
		}
	}
	return append(wanted, others...)
}

func (rules Rules) wants(user string, write bool, keys Range) bool {
	for _, r := range rules {
		switch {
		case r.user != "" && r.user != user:
		case !r.reads && !r.writes:
			if keys.within(r.prefix) { // a wider range has keys that the rule is not for
				return false
			}
		case (r.prefix == "" || keys.touches(r.prefix)) && (r.writes && write || r.reads && !write):
			return true
		}
	}
	return false
}

// within reports whether all keys of a range have a prefix.
func (r Range) within(prefix string) bool {
	if !bytes.HasPrefix(r.Key, []byte(prefix)) {
		return false
	}
	end := []byte(prefix) // becomes the first key after those with the prefix
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	if len(r.End) == 0 || len(end) == 0 {
		return true
	}
	end[len(end)-1]++
	return !r.toLast() && bytes.Compare(r.End, end) <= 0
}

// touches reports whether a range has keys with a prefix.
func (r Range) touches(prefix string) bool {
	if len(r.End) == 0 {
		return bytes.HasPrefix(r.Key, []byte(prefix))
	}
	if bytes.Compare(r.Key, []byte(prefix)) < 0 {
		return r.toLast() || bytes.Compare(r.End, []byte(prefix)) > 0
	}
	return bytes.HasPrefix(r.Key, []byte(prefix))
}

func (r Range) toLast() bool { return len(r.End) == 1 && r.End[0] == 0 }
