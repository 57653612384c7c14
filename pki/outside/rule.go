// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// unnamedPattern admits every certificate that no other pattern matches, and names no user.
const unnamedPattern = "{}"

// rule allows a CA to name the users that its pattern matches.
//
//	app-*                           common names that begin with app-
//	spiffe://example.org/*          URI names; the user is the whole URI
//	spiffe://example.org/sa/{*}     the user is the part in braces
//	root, spiffe://ops/{root}       root is named only where it is spelled out
//	{}                              see unnamedPattern
//
// A user gets the role root only from a pattern without a wildcard. Otherwise whoever can
// get a certificate with a name of their choice would administer the cluster.
type rule struct {
	pattern string
	user    string         // the part of the pattern that stands for the user
	names   *regexp.Regexp // its group is the user; nil for unnamedPattern
	users   *regexp.Regexp // that group alone
	uri     bool
}

var (
	braces = regexp.MustCompile(`^([^{}]*)\{([^{}]+)\}([^{}]*)$`)
	// upToPath matches the scheme and the authority of a URI.
	upToPath = regexp.MustCompile(`^[^/]*://[^/]*`)
)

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
	for _, entry := range entries {
		applies, pattern, err := splitEntry(files, entry)
		if err != nil {
			return nil, err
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

// splitEntry returns the files to which an entry applies, and its pattern. A path may contain =.
func splitEntry(files []string, entry string) (applies []string, pattern string, err error) {
	if !strings.HasPrefix(entry, "/") {
		return files, entry, nil
	}
	for _, file := range files {
		if rest, found := strings.CutPrefix(entry, file); found && (rest == "" || rest[0] == '=') {
			return []string{file}, strings.TrimPrefix(rest, "="), nil
		}
	}
	file, _, _ := strings.Cut(entry, "=")
	return nil, "", fmt.Errorf("%q is not in trusted-ca-file; write PATTERN, or FILE=PATTERN with one of its files", file)
}

func parseRule(pattern string) (rule, error) {
	if pattern == unnamedPattern {
		return rule{pattern: pattern}, nil
	}
	text := pattern
	if !strings.ContainsAny(text, "{}") {
		text = "{" + text + "}"
	}
	parts := braces.FindStringSubmatch(text)
	if parts == nil {
		return rule{}, fmt.Errorf("%q is no pattern such as app-*, spiffe://example.org/sa/{*} or {}, with at most one part in braces", pattern)
	}
	plain := parts[1] + parts[2] + parts[3]
	from, to := len(parts[1]), len(parts[1])+len(parts[2])
	user := expression(plain, from, to)
	names, err := regexp.Compile("(?s)^" + expression(plain, 0, from) + "(" + user + ")" + expression(plain, to, len(plain)) + "$")
	if err != nil {
		return rule{}, err
	}
	users, err := regexp.Compile("(?s)^" + user + "$")
	return rule{pattern: pattern, user: parts[2], names: names, users: users, uri: isURI(pattern)}, err
}

// expression translates pattern[from:to] to a regular expression. A * before the path of a
// URI cannot match a delimiter. Otherwise spiffe://*.example.org/sa/admin would match
// spiffe://other.test/x.example.org/sa/admin, which is of another trust domain. A * at the
// end of the pattern, as in spiffe://*, stands for the rest of the name.
func expression(pattern string, from, to int) string {
	path := len(upToPath.FindString(pattern))
	var b strings.Builder
	for at := from; at < to; at++ {
		switch {
		case pattern[at] != '*':
			b.WriteString(regexp.QuoteMeta(pattern[at : at+1]))
		case at < path && at < len(pattern)-1:
			b.WriteString(`[^/?#@]*`)
		default:
			b.WriteString(".*")
		}
	}
	return b.String()
}

func isURI(pattern string) bool {
	return strings.Contains(pattern, "://") || strings.HasPrefix(strings.TrimPrefix(pattern, "{"), "urn:")
}

// match returns the user for a URI name or a common name.
func (r rule) match(name string, uri bool) (user string, matches bool) {
	if r.names == nil || r.uri != uri {
		return "", false
	}
	found := r.names.FindStringSubmatch(name)
	if found == nil || !r.canName(found[1]) {
		return "", false
	}
	return found[1], true
}

// canName reports whether the rule gives this user to some certificate.
func (r rule) canName(user string) bool {
	return r.users != nil && r.users.MatchString(user) && (user != "root" || r.user == "root")
}

// spells reports whether the rule names this user without a wildcard, also outside of the braces.
func (r rule) spells(user string) bool { return r.user == user && !strings.Contains(r.pattern, "*") }

// spell returns the pattern with this name in place of the part that stands for the user.
func (r rule) spell(name string) string {
	if r.pattern == r.user {
		return name
	}
	return strings.Replace(r.pattern, "{"+r.user+"}", "{"+name+"}", 1)
}

// user is whom a certificate stands for. Without a name, it needs a password for all keys.
// As in etcd, an empty common name still authenticates its holder, which is enough for a
// health check or the member list. An anonymous user is not authenticated at all.
type user struct {
	name      string
	anonymous bool
	wildcard  bool // see certificate.Client
}

// userOf returns the user by the first rule that matches a URI name, or else the common name.
func userOf(rules []rule, leaf *x509.Certificate) (user, error) {
	for _, uri := range leaf.URIs {
		for _, r := range rules {
			if name, matches := r.match(uri.String(), true); matches {
				return named(rules, leaf, name), checkSVID(leaf, uri)
			}
		}
	}
	for _, r := range rules {
		if name, matches := r.match(leaf.Subject.CommonName, false); matches {
			return named(rules, leaf, name), nil
		}
	}
	if slices.ContainsFunc(rules, func(r rule) bool { return r.pattern == unnamedPattern }) {
		return user{anonymous: true}, nil
	}
	return user{}, fmt.Errorf("trusted-ca-users allows its CA only %s, and root only if that is listed", patternsOf(rules))
}

// named returns the user of a certificate. The rule that spells it out may follow the wildcard
// that has matched first, but must match too: one for a URI name does not list a common name.
func named(rules []rule, leaf *x509.Certificate, name string) user {
	listed := slices.ContainsFunc(rules, func(r rule) bool { return r.spells(name) && r.matches(leaf) })
	return user{name: name, wildcard: !listed}
}

// matches reports whether the rule matches any name of the certificate.
func (r rule) matches(leaf *x509.Certificate) bool {
	_, matches := r.match(leaf.Subject.CommonName, false)
	return matches || slices.ContainsFunc(leaf.URIs, func(uri *url.URL) bool {
		_, matches := r.match(uri.String(), true)
		return matches && checkSVID(leaf, uri) == nil
	})
}

// checkSVID returns an error if id is a SPIFFE ID, and its certificate is not a valid leaf
// (X509-SVID, 2 and 5.2).
func checkSVID(leaf *x509.Certificate, id *url.URL) error {
	switch {
	case id.Scheme != "spiffe":
		return nil
	case len(leaf.URIs) > 1:
		return errors.New("a certificate with a SPIFFE ID must have no other URI name; issue one with that ID alone")
	case leaf.IsCA || leaf.KeyUsage&(x509.KeyUsageCertSign|x509.KeyUsageCRLSign) != 0:
		return errors.New("a signing certificate cannot authenticate with its SPIFFE ID; issue one without CA:true, keyCertSign and cRLSign")
	case strings.Trim(id.Path, "/") == "":
		return errors.New("its SPIFFE ID names only a trust domain; issue one whose ID has a path")
	}
	return nil
}

func patternsOf(rules []rule) string {
	var patterns []string
	for _, r := range rules {
		patterns = append(patterns, r.pattern)
	}
	return strings.Join(patterns, ", ")
}
