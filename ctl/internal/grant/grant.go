// SPDX-License-Identifier: Apache-2.0

// Package grant words the advice after "permission denied": who lacks which permission, and
// the commands with which an administrator grants it.
//
// It uses only the denied request and the user's own roles, which package connect collects, so
// the advice reveals nothing about keys or other users.
package grant

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/authpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/internal/output"
	"github.com/cleatd/cleat/internal/keyrange"
)

// User is what is known about the sender of a denied request.
type User struct {
	Name       string // empty if it could not be determined
	Unknown    bool   // the cluster has no user of this name
	Namespace  string // the prefix that an agent adds to the user's keys
	Roles      []Role
	RolesKnown bool // the tenants of an agent may not read their roles
}

// Role is one of a user's roles.
type Role struct {
	Name        string
	Permissions []*authpb.Permission
}

// Advice says why request was denied, and ends with the commands that permit it.
func Advice(u User, request any) string {
	who, name := "this user (at an agent, cleatctl agent list names it)", "USER"
	if u.Name != "" {
		who, name = "user "+output.QuoteField(u.Name), shellWord(u.Name)
	}
	var commands []string
	if u.Unknown {
		who += " does not exist, and so"
		commands = append(commands, "user add "+name+" --no-password")
	}
	var problem string
	needs, lease := needsOf(request)
	lacking, found := u.firstLacking(needs)
	switch {
	case found:
		problem = "may not " + lacking.String()
		commands = append(commands, u.commandsFor(lacking, name)...)
	case lease != 0:
		return fmt.Sprintf("%s lacks a permission for a key of lease %016x; an administrator lists the keys with "+
			"cleatctl lease timetolive %016[2]x --keys, and grants it with cleatctl role grant-permission", who, uint64(lease))
	case len(needs) > 0:
		return who + " lacked a permission that its roles have now: try again"
	default:
		problem = "lacks the role root, which this request needs"
		commands = append(commands, "user grant-role "+name+" root")
	}
	return fmt.Sprintf("%s %s; an administrator grants it with: cleatctl %s", who, problem, strings.Join(commands, "; cleatctl "))
}

// firstLacking returns the first need that the user's roles do not cover. It prefers a write,
// which is the likelier to be missing if the roles are not known.
func (u User) firstLacking(needs []need) (lacking need, found bool) {
	var all []*authpb.Permission
	for _, role := range u.Roles {
		all = append(all, role.Permissions...)
	}
	readable, writable := keysOf(all, authpb.Permission_READ), keysOf(all, authpb.Permission_WRITE)
	for _, n := range needs {
		n = n.below(u.Namespace)
		n.read = n.read && !readable.Covers(n.keys())
		n.write = n.write && !writable.Covers(n.keys())
		if n.write {
			return n, true
		}
		if n.read && !found {
			lacking, found = n, true
		}
	}
	return lacking, found
}

func keysOf(all []*authpb.Permission, kind authpb.Permission_Type) keyrange.Set {
	var keys []keyrange.Interval
	for _, p := range all {
		if p.GetPermType() == kind || p.GetPermType() == authpb.Permission_READWRITE {
			keys = append(keys, keyrange.Of(p.GetKey(), p.GetRangeEnd()))
		}
	}
	return keyrange.Merge(keys)
}

// commandsFor returns the commands that meet a need. name is the user as a word of the shell.
func (u User) commandsFor(n need, name string) []string {
	switch {
	case len(u.Roles) > 0:
		role := u.Roles[0]
		// A grant replaces the role's permission for the same range, which must not be lost.
		replaces := slices.ContainsFunc(role.Permissions, func(p *authpb.Permission) bool {
			return string(p.GetKey()) == n.key && string(p.GetRangeEnd()) == n.end
		})
		if replaces {
			n.read, n.write = true, true
		}
		return []string{n.command(shellWord(role.Name))}
	case u.RolesKnown || u.Unknown:
		return []string{"role add " + name, n.command(name), "user grant-role " + name + " " + name}
	}
	n.read = true // a write alone could replace a permission to read
	return []string{n.command("ROLE")}
}

func (n need) command(role string) string {
	kind := "readwrite"
	if !n.write {
		kind = "read"
	} else if !n.read {
		kind = "write"
	}
	arguments, flag := []string{role, kind, shellWord(n.key)}, ""
	switch {
	case n.end == "":
	case n.isAll():
		arguments[2], flag = "''", " --prefix"
	case n.isPrefix():
		flag = " --prefix"
	case n.end == noEnd:
		flag = " --from-key"
	default:
		arguments = append(arguments, shellWord(n.end))
	}
	if strings.HasPrefix(n.key, "-") || !n.isPrefix() && strings.HasPrefix(n.end, "-") {
		return "role grant-permission" + flag + " -- " + strings.Join(arguments, " ")
	}
	return "role grant-permission " + strings.Join(arguments, " ") + flag
}

func (n need) String() string {
	verb := "read or write"
	if !n.write {
		verb = "read"
	} else if !n.read {
		verb = "write"
	}
	switch {
	case n.end == "":
		return fmt.Sprintf("%s the key %q", verb, n.key)
	case n.isAll():
		return verb + " all keys"
	case n.isPrefix():
		return fmt.Sprintf("%s the prefix %q", verb, n.key)
	case n.end == noEnd:
		return fmt.Sprintf("%s the keys from %q on", verb, n.key)
	}
	return fmt.Sprintf("%s the keys from %q up to %q", verb, n.key, n.end)
}

func (n need) isAll() bool { return n.end == noEnd && (n.key == "" || n.key == noEnd) }

func (n need) isPrefix() bool { return n.end == clientv3.GetPrefixRangeEnd(n.key) }

// shellWord quotes text for the shell, with escapes for what a terminal would not show.
func shellWord(text string) string {
	printable := utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) })
	if printable {
		return output.ShellWord(text)
	}
	var word strings.Builder
	for _, b := range []byte(text) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			fmt.Fprintf(&word, `\x%02x`, b)
			continue
		}
		word.WriteByte(b)
	}
	return "$'" + word.String() + "'"
}
