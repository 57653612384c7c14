// SPDX-License-Identifier: Apache-2.0

package accessfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/authpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.yaml.in/yaml/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/usertext"
)

// encodedNames precedes "quotas" in the name of a section whose prefixes are in base64, which
// JSON needs for those that are not UTF-8.
const encodedNames = "base64_"

// Read reads YAML or JSON. A mistake is a [keyfile.Error] with the given name.
func Read(name string, r io.Reader) (*File, error) {
	p := parser{File: newFile(), lines: map[[2]string]int{}}
	p.origin.name = name
	err := keyfile.Decode(name, r, p.document)
	if errors.Is(err, keyfile.ErrTooLarge) {
		return nil, fmt.Errorf("%s: an access file holds at most 1,000,000 values and 256 MiB: split it by team", name)
	}
	if err != nil {
		return nil, err
	}
	return p.File, nil
}

type parser struct {
	*File
	lines map[[2]string]int // of each user, role and quota, by its kind and name
	rates int
}

func (p *parser) document(root *yaml.Node) error {
	known := []string{"authentication", "users", "roles", "quotas"}
	sections := map[string]func(name string, line int, value *yaml.Node) error{
		"users": p.user, "roles": p.role, "quotas": p.quota,
	}
	given, err := fields(root, "an access file", known, encodedNames+"quotas")
	if err != nil {
		return err
	}
	for pair := range slices.Chunk(root.Content, 2) { // in the order of the text, so that the first mistake is reported
		section, encoded := strings.CutPrefix(pair[0].Value, encodedNames)
		if read := sections[section]; read != nil {
			if err := p.section(section, encoded, pair[1], read); err != nil {
				return err
			}
		}
	}
	return p.authentication(given["authentication"])
}

func (p *parser) authentication(n *yaml.Node) error {
	if n == nil {
		return nil
	}
	value, err := text(n, "authentication")
	if err != nil {
		return err
	}
	on := strings.EqualFold(value, "true")
	if !on && !strings.EqualFold(value, "false") {
		return keyfile.ErrorAt(n.Line, "authentication is %.40q: write true or false", value)
	}
	p.Authentication, p.origin.authentication = &on, n.Line
	return nil
}

func (p *parser) section(section string, encoded bool, n *yaml.Node, read func(string, int, *yaml.Node) error) error {
	if n.Kind != yaml.MappingNode {
		return wrongKind(n, `%q needs indented lines of the form "name: ...", or {} for none`, section)
	}
	kind := strings.TrimSuffix(section, "s")
	for pair := range slices.Chunk(n.Content, 2) {
		line := pair[0].Line
		name, err := text(pair[0], "the name of a "+kind)
		if err == nil && encoded {
			name, err = keyfile.DecodeBase64(pair[0])
		}
		switch first := p.lines[[2]string{kind, name}]; {
		case err != nil:
			return err
		case name == "" && kind == "quota":
			return keyfile.ErrorAt(line,
				"a quota needs a prefix: the setting quota-backend-bytes limits all keys together")
		case name == "":
			return keyfile.ErrorAt(line, "a %s needs a name", kind)
		case kind != "quota" && !utf8.ValidString(name):
			return keyfile.ErrorAt(line, "the name of %s %.200q is not UTF-8", kind, name)
		case first != 0:
			return keyfile.ErrorAt(line, "duplicate %s %.200q, first in line %d", kind, name, first)
		}
		p.lines[[2]string{kind, name}] = line
		if err := read(name, line, pair[1]); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) user(name string, line int, n *yaml.Node) error {
	given, err := fields(n, fmt.Sprintf("user %.200q", name), []string{"roles"})
	if err != nil {
		return err
	}
	listed, err := list(given["roles"], `"roles" needs a list, such as [reader], or [] for none`)
	if err != nil {
		return err
	}
	var roles []string
	seen := map[string]bool{}
	for _, item := range listed {
		role, err := text(item, "the name of a role")
		if err != nil {
			return err
		}
		if !utf8.ValidString(role) {
			return keyfile.ErrorAt(item.Line, "the name of role %.200q is not UTF-8", role)
		}
		if seen[role] {
			return keyfile.ErrorAt(item.Line, "user %.200q has the role %.200q twice", name, role)
		}
		roles, seen[role] = append(roles, role), true
		p.origin.grants = append(p.origin.grants, grant{name, role, item.Line})
	}
	slices.Sort(roles)
	p.Users[name] = roles
	if name == Root {
		p.origin.rootUser = line
	}
	return nil
}

func (p *parser) role(name string, _ int, n *yaml.Node) error {
	given, err := fields(n, fmt.Sprintf("role %.200q", name), []string{"permissions", "rate"})
	if err != nil {
		return err
	}
	listed, err := list(given["permissions"],
		`"permissions" needs lines such as "- {allow: read, prefix: /app/}", or [] for none`)
	if err != nil {
		return err
	}
	if name == Root && len(listed) > 0 {
		return keyfile.ErrorAt(listed[0].Line, "the role root permits everything: remove its permissions")
	}
	var role Role
	lines := map[[2]string]int{}
	for _, item := range listed {
		granted, err := permission(item)
		if err != nil {
			return err
		}
		keys := [2]string{granted.Key, granted.End}
		if first := lines[keys]; first != 0 {
			return keyfile.ErrorAt(item.Line,
				"duplicate range, first in line %d: keep one; readwrite allows both", first)
		}
		role.Permissions, lines[keys] = append(role.Permissions, granted), item.Line
	}
	slices.SortFunc(role.Permissions, byRange)
	if given["rate"] != nil {
		role.Rate, err = p.rate(given["rate"])
	}
	p.Roles[name] = role
	return err
}

func permission(n *yaml.Node) (p Permission, err error) {
	names := []string{"allow", "prefix", "key", "from", "to"}
	given, err := fields(n, "a permission", names)
	if err != nil {
		return p, err
	}
	values := map[string]string{}
	for _, name := range names {
		if given[name] != nil && err == nil {
			values[name], err = text(given[name], name)
		}
	}
	allow, isKnown := authpb.Permission_Type_value[strings.ToUpper(values["allow"])]
	p.Allow = authpb.Permission_Type(allow)
	switch rangeFields := len(given) - 1; {
	case err != nil:
	case given["allow"] == nil:
		err = keyfile.ErrorAt(n.Line, `a permission needs "allow": read, write or readwrite`)
	case !isKnown:
		err = keyfile.ErrorAt(given["allow"].Line, "allow is %.40q: write read, write or readwrite", values["allow"])
	case rangeFields == 1 && given["prefix"] != nil:
		p.Key, p.End = cmp.Or(values["prefix"], lowestKey), clientv3.GetPrefixRangeEnd(values["prefix"])
	case rangeFields == 1 && given["key"] != nil:
		p.Key = values["key"]
		if p.Key == "" {
			err = keyfile.ErrorAt(given["key"].Line, `a key is not empty: write prefix: "" for all keys`)
		}
	case rangeFields == 1 && given["from"] != nil:
		p.Key, p.End = cmp.Or(values["from"], lowestKey), lowestKey
	case rangeFields == 2 && given["from"] != nil && given["to"] != nil:
		p.Key, p.End = cmp.Or(values["from"], lowestKey), values["to"]
		if p.End <= p.Key {
			err = keyfile.ErrorAt(given["to"].Line, `the range from %.80q to %.80q has no key: "to" is exclusive, `+
				`and must sort after "from"`, values["from"], p.End)
		}
	default:
		err = keyfile.ErrorAt(n.Line, `a permission needs one range: "prefix", "key", or "from" with an optional "to"`)
	}
	return p, err
}

func (p *parser) rate(n *yaml.Node) (r Rate, err error) {
	given, err := fields(n, "a rate", []string{"writes", "bytes"})
	p.rates++
	switch {
	case err != nil:
		return r, err
	case len(given) == 0:
		return r, keyfile.ErrorAt(n.Line, `a rate needs "writes" or "bytes": remove it for no limit`)
	case p.rates > auth.MaxLimits:
		return r, keyfile.ErrorAt(n.Line, "at most %d roles may have a rate", auth.MaxLimits)
	}
	if given["writes"] != nil {
		r.Writes, err = amount(given["writes"], "writes", func(value string) (int64, error) {
			return 0, fmt.Errorf("%q is not a whole number of writes in a second%s",
				value, usertext.WithoutSeparators(value))
		})
	}
	if given["bytes"] != nil && err == nil {
		r.Bytes, err = amount(given["bytes"], "bytes", usertext.ParseSize)
	}
	return r, err
}

func (p *parser) quota(prefix string, line int, n *yaml.Node) (err error) {
	if len(p.Quotas) == auth.MaxLimits {
		return keyfile.ErrorAt(line, "at most %d prefixes may have a quota", auth.MaxLimits)
	}
	p.Quotas[prefix], err = amount(n, "a quota", usertext.ParseSize)
	return err
}

// amount reads a positive number. withUnit reads all that is no plain number.
func amount(n *yaml.Node, what string, withUnit func(string) (int64, error)) (int64, error) {
	value, err := text(n, what)
	if err != nil {
		return 0, err
	}
	digits := strings.TrimSuffix(value, ".0") // as JSON's encoders write floats; 1.000 stays ambiguous
	number, err := strconv.ParseInt(strings.ReplaceAll(digits, "_", ""), 10, 64)
	if errors.Is(err, strconv.ErrRange) {
		return 0, keyfile.ErrorAt(n.Line, "%.80s is out of range", value)
	}
	if err != nil {
		number, err = withUnit(value)
	}
	if err != nil {
		return 0, keyfile.ErrorAt(n.Line, "%.300v", err)
	}
	if number <= 0 {
		return 0, keyfile.ErrorAt(n.Line, "%s must be positive, not %.80s: remove it for no limit", what, value)
	}
	return number, nil
}

// fields returns the values of a mapping by name. Messages do not advise the rare names.
func fields(n *yaml.Node, what string, known []string, rare ...string) (map[string]*yaml.Node, error) {
	if n.Kind != yaml.MappingNode {
		return nil, wrongKind(n, "%s needs %s, or {} for none", what, describeFields(known))
	}
	given := map[string]*yaml.Node{}
	for pair := range slices.Chunk(n.Content, 2) {
		name, line := pair[0].Value, pair[0].Line
		switch lower := strings.ToLower(name); {
		case given[name] != nil:
			return nil, keyfile.ErrorAt(line, "duplicate field %q in %s", name, what)
		case pair[0].Kind == yaml.ScalarNode && (slices.Contains(known, name) || slices.Contains(rare, name)):
			given[name] = pair[1]
		case strings.Contains(lower, "passw") || strings.Contains(lower, "hash"):
			return nil, keyfile.ErrorAt(line,
				"an access file has no passwords: remove the field, and use cleatctl user passwd")
		default:
			return nil, keyfile.ErrorAt(line, "unknown field %.80q: %s has %s", name, what, describeFields(known))
		}
	}
	return given, nil
}

func describeFields(names []string) string {
	if len(names) == 1 {
		return "the field " + names[0]
	}
	last := len(names) - 1
	return "the fields " + strings.Join(names[:last], ", ") + " and " + names[last]
}

// list returns the items of a list, and none for a missing field. A field with nothing below it is
// a mistake, because a truncated file looks like that.
func list(n *yaml.Node, needs string) ([]*yaml.Node, error) {
	if n == nil {
		return nil, nil
	}
	if n.Kind != yaml.SequenceNode {
		return nil, wrongKind(n, "%s", needs)
	}
	return n.Content, nil
}

func wrongKind(n *yaml.Node, format string, args ...any) error {
	if n.Kind == yaml.AliasNode {
		_, err := keyfile.Text(n) // it explains that aliases are not supported
		return err
	}
	return keyfile.ErrorAt(n.Line, format, args...)
}

// text returns a name, a key or a number as it was typed. Text in quotes may be anything, so that
// every export can be read. Without them, what a word processor or a template leaves is refused.
func text(n *yaml.Node, what string) (string, error) {
	isBase64 := n.Kind == yaml.MappingNode && len(n.Content) == 2 && n.Content[0].Value == "base64"
	switch {
	case n.Kind == yaml.SequenceNode, n.Kind == yaml.MappingNode && !isBase64:
		return "", keyfile.ErrorAt(n.Line, "%s is one value, not a list or mapping", what)
	case keyfile.IsNull(n):
		return "", keyfile.ErrorAt(n.Line, "%s is missing or null: write a value, or remove the entry", what)
	}
	value, err := keyfile.Text(n)
	if err != nil || n.Style != 0 {
		return value, err
	}
	if err := cmdline.CheckNewName(value); err != nil {
		return "", keyfile.ErrorAt(n.Line, "%.400v", err)
	}
	return value, nil
}
