// SPDX-License-Identifier: Apache-2.0

package accessfile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/internal/usertext"
)

// YAML returns the file as YAML. Equal files give the same bytes.
func (f *File) YAML() []byte {
	var out []byte
	if f.Authentication != nil {
		out = fmt.Appendf(out, "authentication: %t\n", *f.Authentication)
	}
	out = appendSection(out, "users", f.Users, func(roles []string) string {
		names := make([]string, len(roles))
		for i, role := range roles {
			names[i] = keyfile.YAMLFlowValue(role)
		}
		return "\n    roles: [" + strings.Join(names, ", ") + "]"
	})
	out = appendSection(out, "roles", f.Roles, Role.yaml)
	return appendSection(out, "quotas", f.Quotas, func(n int64) string { return " " + usertext.FormatSize(n) })
}

// appendSection omits an empty section, so that lines can be added to an export without removing {}.
func appendSection[V any](out []byte, section string, entries map[string]V, afterColon func(V) string) []byte {
	if len(entries) == 0 {
		return out
	}
	out = fmt.Appendf(out, "%s:\n", section)
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		out = fmt.Appendf(out, "  %s:%s\n", keyfile.YAMLKey(name, "  "), afterColon(entries[name]))
	}
	return out
}

func (r Role) yaml() string {
	var out []byte
	if len(r.Permissions) > 0 {
		out = append(out, "\n    permissions:"...)
	}
	for _, p := range r.Permissions {
		out = fmt.Appendf(out, "\n      - %s", p)
	}
	if r.Rate != (Rate{}) {
		out = fmt.Appendf(out, "\n    rate: %s", r.Rate)
	}
	if len(out) == 0 {
		return " {}"
	}
	return string(out)
}

// String returns the permission as YAML has it.
func (p Permission) String() string {
	var parts []string
	for _, field := range p.fields() {
		parts = append(parts, field[0]+": "+keyfile.YAMLFlowValue(field[1]))
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// fields returns the names and values of a permission, with the simplest form of its range.
func (p Permission) fields() [][2]string {
	allow := [2]string{"allow", strings.ToLower(p.Allow.String())}
	switch {
	case p.End == "":
		return [][2]string{allow, {"key", p.Key}}
	case p.Key == lowestKey && p.End == lowestKey:
		return [][2]string{allow, {"prefix", ""}}
	case p.End == clientv3.GetPrefixRangeEnd(p.Key):
		return [][2]string{allow, {"prefix", p.Key}}
	case p.End == lowestKey:
		return [][2]string{allow, {"from", p.Key}}
	}
	return [][2]string{allow, {"from", p.Key}, {"to", p.End}}
}

// String returns the rate as YAML has it.
func (r Rate) String() string {
	var parts []string
	if r.Writes > 0 {
		parts = append(parts, fmt.Sprint("writes: ", r.Writes))
	}
	if r.Bytes > 0 {
		parts = append(parts, "bytes: "+usertext.FormatSize(r.Bytes))
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// JSON returns the file as JSON. A value that is not UTF-8 is an object {"base64": ...}, and such
// a quota's prefix is encoded and listed in "base64_quotas".
func (f *File) JSON() []byte {
	var document struct {
		Authentication *bool          `json:"authentication,omitempty"`
		Users          map[string]any `json:"users,omitempty"`
		Roles          map[string]any `json:"roles,omitempty"`
		Quotas         map[string]any `json:"quotas,omitempty"`
		Base64Quotas   map[string]any `json:"base64_quotas,omitempty"`
	}
	document.Authentication = f.Authentication
	document.Users, _ = jsonSection(f.Users, func(roles []string) any { // names are UTF-8
		return map[string]any{"roles": append([]string{}, roles...)}
	})
	document.Roles, _ = jsonSection(f.Roles, Role.json)
	document.Quotas, document.Base64Quotas = jsonSection(f.Quotas, func(n int64) any { return usertext.FormatSize(n) })
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	_ = encoder.Encode(document) // strings, numbers, lists and maps always encode
	return out.Bytes()
}

func jsonSection[V any](entries map[string]V, value func(V) any) (plain, encoded map[string]any) {
	plain, encoded = map[string]any{}, map[string]any{}
	for name, entry := range entries {
		if utf8.ValidString(name) {
			plain[name] = value(entry)
		} else {
			encoded[base64.StdEncoding.EncodeToString([]byte(name))] = value(entry)
		}
	}
	return plain, encoded
}

func (r Role) json() any {
	var role struct {
		Permissions []map[string]any `json:"permissions,omitempty"`
		Rate        struct {
			Writes int64  `json:"writes,omitempty"`
			Bytes  string `json:"bytes,omitempty"`
		} `json:"rate,omitzero"`
	}
	for _, p := range r.Permissions {
		object := map[string]any{}
		for _, field := range p.fields() {
			object[field[0]] = keyfile.JSONValue(field[1])
		}
		role.Permissions = append(role.Permissions, object)
	}
	role.Rate.Writes = r.Rate.Writes
	if r.Rate.Bytes > 0 {
		role.Rate.Bytes = usertext.FormatSize(r.Rate.Bytes)
	}
	return role
}
