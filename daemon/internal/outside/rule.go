// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// rule allows a CA to name the users that its pattern matches.
//
//	app-*                           common names that begin with app-
//	spiffe://example.org/*          URI names; the user is the whole URI
//	spiffe://example.org/sa/{*}     the user is the part in braces
//	root, spiffe://ops/{root}       root is named only where it is spelled out
type rule struct {
	pattern   string
	names     *regexp.Regexp // its group is the user
	uri, root bool
}

var braces = regexp.MustCompile(`^([^{}]*)\{([^{}]+)\}([^{}]*)$`)

// CheckRules refuses invalid entries of trusted-ca-users. Each is PATTERN, for all CA
// files, or FILE=PATTERN. Without any, all files have the pattern *.
func CheckRules(files, entries []string) error {
	_, err := parseRules(files, entries)
	return err
}

// parseRules returns the rules of each file.
func parseRules(files, entries []string) (map[string][]rule, error) {
	if len(entries) == 0 {
		entries = []string{"*"}
	}
	rules := map[string][]rule{}
	for _, pattern := range entries {
		applies := files
		if strings.HasPrefix(pattern, "/") {
			var file string
			if file, pattern, _ = strings.Cut(pattern, "="); !slices.Contains(files, file) {
				return nil, fmt.Errorf("%q is not in trusted-ca-file; write PATTERN, or FILE=PATTERN with one of its files", file)
			}
			applies = []string{file}
		}
		r, err := parseRule(pattern)
		if err != nil {
			return nil, err
		}
		for _, file := range applies {
			rules[file] = append(rules[file], r)
		}
	}
	for _, file := range files {
		if len(rules[file]) == 0 {
			return nil, fmt.Errorf("no pattern applies to %s, so its CAs could name no user; add %[1]s=PATTERN", file)
		}
	}
	return rules, nil
}

func parseRule(pattern string) (rule, error) {
	text := pattern
	if !strings.ContainsAny(text, "{}") {
		text = "{" + text + "}"
	}
	parts := braces.FindStringSubmatch(text)
	if parts == nil {
		return rule{}, fmt.Errorf("%q is no pattern such as app-* or spiffe://example.org/sa/{*}, with at most one part in braces", pattern)
	}
	glob := func(text string) string { return strings.ReplaceAll(regexp.QuoteMeta(text), `\*`, ".*") }
	names, err := regexp.Compile("(?s)^" + glob(parts[1]) + "(" + glob(parts[2]) + ")" + glob(parts[3]) + "$")
	return rule{pattern: pattern, names: names, uri: isURI(pattern), root: parts[2] == "root"}, err
}

func isURI(pattern string) bool {
	return strings.Contains(pattern, "://") || strings.HasPrefix(strings.TrimPrefix(pattern, "{"), "urn:")
}

// userOf returns the user by the first rule that matches a URI name, or else the common name.
// As in etcd, the user of an empty common name has no name, and needs a password.
func userOf(rules []rule, leaf *x509.Certificate) (user string, allowed bool) {
	names := namesOf(leaf)
	for i, name := range names {
		for _, r := range rules {
			if found := r.names.FindStringSubmatch(name); found != nil && r.uri == (i < len(names)-1) && (found[1] != "root" || r.root) {
				return found[1], true
			}
		}
	}
	return "", false
}

// namesOf returns the URI names, and then the common name.
func namesOf(leaf *x509.Certificate) (names []string) {
	for _, uri := range leaf.URIs {
		names = append(names, uri.String())
	}
	return append(names, leaf.Subject.CommonName)
}
