// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/keyrange"
)

// This file words the advice after "permission denied": who lacks which permission, and
// the commands with which an administrator grants it.
//
// It uses only the denied request and the user's own roles, so
// the advice reveals nothing about keys or other users.
//
// Administrators paste these commands, so they must grant nothing to another user and take
// nothing away. An existing role may be shared, and a grant replaces its permission for the same
// range. The commands therefore add a new role, and stop if its name is taken.

// deniedUser is what is known about the sender of a denied request.
type deniedUser struct {
	Name        string               // empty if it could not be determined
	Unknown     bool                 // the cluster has no user of this name
	Root        bool                 // it has the role root, and has authenticated with its certificate
	Namespace   string               // the prefix that an agent adds to the user's keys
	Permissions []*authpb.Permission // of all its roles; the tenants of an agent may not read them
}

// grantAdvice says why request was denied, and ends with the commands that permit it, if they are
// known. Unless folder is empty, a permission for keys with that prefix is advised for all of them.
func grantAdvice(u deniedUser, request any, folder string) string {
	who := "user " + output.QuoteField(u.Name)
	switch {
	case u.Name == "":
		who = "this user (at an agent, cleatctl agent list names it)"
	case u.Unknown:
		who += " does not exist, and so"
	}
	problem, commands := u.diagnose(request, folder)
	if u.Name == "" || len(commands) == 0 {
		return who + " " + problem
	}
	if u.Unknown {
		commands = slices.Insert(commands, 0, command("user add --no-password", u.Name))
	}
	return fmt.Sprintf("%s %s; an administrator grants it in the access file, or with: %s", who, problem, strings.Join(commands, " && "))
}

// diagnose returns what the user lacks, and the commands that grant it, if there are any.
func (u deniedUser) diagnose(request any, folder string) (problem string, commands []string) {
	needs, lease := needsOf(request)
	lacking := u.lacking(needs, folder)
	_, listsLeases := request.(*pb.LeaseLeasesRequest)
	switch {
	case u.Root:
		return "has the role root, which an outside certificate gets only if " +
			"trusted-ca-users lists its user by name", nil
	case len(lacking) > 0:
		return "may not " + strings.Join(output.Map(lacking, need.describe), ", or "), u.newRole(lacking)
	case lease != 0:
		return fmt.Sprintf("lacks a permission for a key of lease %016x; an administrator lists the keys with "+
			"cleatctl lease timetolive %016[1]x --keys, and grants it with cleatctl role grant-permission", uint64(lease)), nil
	case len(needs) > 0:
		return "lacked a permission that its roles have now: try again", nil
	case listsLeases:
		return "may not read all keys that have a lease, which listing the leases needs", nil
	case needsRoot(request):
		return "lacks the role root, which this request needs", []string{command("user grant-role", u.Name, "root")}
	}
	return "lacks a permission for this request; cleatctl user get NAME --detail shows what it has", nil
}

// lacking returns the needs that the user's permissions do not cover, one for each range.
func (u deniedUser) lacking(needs []need, folder string) []need {
	readable := keysOf(u.Permissions, authpb.Permission_READ)
	writable := keysOf(u.Permissions, authpb.Permission_WRITE)
	whole := need{key: folder, end: clientv3.GetPrefixRangeEnd(folder)}.below(u.Namespace)
	var lacking []need
	for _, n := range needs {
		n = n.below(u.Namespace)
		n.read = n.read && !readable.Covers(n.keys())
		n.write = n.write && !writable.Covers(n.keys())
		if !n.read && !n.write {
			continue
		}
		if folder != "" && whole.contains(n) {
			n.key, n.end = whole.key, whole.end
		}
		i := slices.IndexFunc(lacking, func(other need) bool { return other.key == n.key && other.end == n.end })
		if i < 0 {
			lacking = append(lacking, n)
			continue
		}
		lacking[i].read = lacking[i].read || n.read
		lacking[i].write = lacking[i].write || n.write
	}
	return lacking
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

// newRole returns the commands that give the user a role with just these permissions. Its name
// depends on them, so that the next advice names another role.
func (u deniedUser) newRole(needs []need) []string {
	if slices.ContainsFunc(needs, need.hasNUL) {
		return nil // a shell would cut the key short, and so name other keys
	}
	digest := sha256.Sum256([]byte(strings.Join(output.Map(needs, need.String), "\n")))
	role := fmt.Sprintf("%s-%x", u.Name, digest[:3])
	commands := []string{command("role add", role)}
	for _, n := range needs {
		commands = append(commands, n.grantTo(role))
	}
	return append(commands, command("user grant-role", u.Name, role))
}

func (n need) grantTo(role string) string {
	kind := "readwrite"
	if !n.write {
		kind = "read"
	} else if !n.read {
		kind = "write"
	}
	switch {
	case n.end == "":
		return command("role grant-permission", role, kind, n.key)
	case n.isAll():
		return command("role grant-permission --prefix", role, kind, "")
	case n.isPrefix():
		return command("role grant-permission --prefix", role, kind, n.key)
	case n.end == noEnd:
		return command("role grant-permission --from-key", role, kind, n.key)
	}
	return command("role grant-permission", role, kind, n.key, n.end)
}

// command returns a command line for the shell. words are the command's name and flags.
func command(words string, arguments ...string) string {
	if slices.ContainsFunc(arguments, func(a string) bool { return strings.HasPrefix(a, "-") }) {
		words += " --"
	}
	return "cleatctl " + words + " " + strings.Join(output.Map(arguments, shellWord), " ")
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

// describe warns of a prefix that covers more than the folder of its name.
func (n need) describe() string {
	last, _ := utf8.DecodeLastRuneInString(n.key)
	if n.isPrefix() && (unicode.IsLetter(last) || unicode.IsDigit(last)) {
		return fmt.Sprintf("%s, which also covers keys such as %q (for the folder alone, ask for %q)", n, n.key+"-other", n.key+"/")
	}
	return n.String()
}

func (n need) isAll() bool { return n.end == noEnd && (n.key == "" || n.key == noEnd) }

func (n need) isPrefix() bool { return n.end == clientv3.GetPrefixRangeEnd(n.key) }

// hasNUL reports whether the arguments that name the keys would contain a zero byte.
func (n need) hasNUL() bool {
	inEnd := n.end != noEnd && strings.Contains(n.end, "\x00")
	return !n.isAll() && (strings.Contains(n.key, "\x00") || inEnd)
}

// shellWord quotes text for the shell, with escapes for what a terminal would not show.
func shellWord(text string) string {
	if text == "" {
		return "''"
	}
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
