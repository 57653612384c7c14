// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatd/cleat/internal/accept"
)

// administrators may use the admin API, and act as the user of the first login.
var administrators = []string{"root", "@cleat"}

// ErrWho means that a name is neither a user nor a group of this machine.
var ErrWho = errors.New("agent: no such user or group")

func isAdministrator(p accept.Peer) bool {
	return p.UID == uint32(os.Getuid()) || slices.ContainsFunc(administrators, func(who string) bool { return is(p, who) })
}

// ruleFor returns the rule for a process, or false. A rule for its user comes before
// all rules for groups. These count in the order in which they were made. The agent's
// own user counts as root.
func (s state) ruleFor(p accept.Peer) (Rule, bool) {
	if p.UID == uint32(os.Getuid()) {
		p.UID = 0
	}
	for _, groups := range []bool{false, true} {
		for _, r := range s.Rules {
			if isGroup(r.Who) == groups && is(p, r.Who) {
				return r, true
			}
		}
	}
	return Rule{}, false
}

func isGroup(who string) bool { return strings.HasPrefix(who, "@") }

// is looks the name up each time: a package that is installed again may get another
// ID for its user.
func is(p accept.Peer, who string) bool {
	id, err := lookUp(who)
	if err != nil {
		return false // the user was removed from the machine
	}
	if isGroup(who) {
		return slices.Contains(p.GIDs, id)
	}
	return p.UID == id
}

// lookUp returns the ID of a user or @GROUP. IDs are accepted, too, because this
// program does not see users of a directory service.
func lookUp(who string) (uint32, error) {
	if who == "root" {
		return 0, nil // also in a container without a list of users
	}
	name, group := strings.CutPrefix(who, "@")
	text := name
	if group {
		if g, err := user.LookupGroup(name); err == nil {
			text = g.Gid
		}
	} else if u, err := user.Lookup(name); err == nil {
		text = u.Uid
	}
	id, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		kind := "user"
		if group {
			kind = "group"
		}
		return 0, fmt.Errorf("%w: this machine has no %s %q", ErrWho, kind, name)
	}
	return uint32(id), nil
}

// refusal names the command that gives a process access.
func refusal(p accept.Peer) error {
	name := strconv.FormatUint(uint64(p.UID), 10)
	if u, err := user.LookupId(name); err == nil {
		name = u.Username
	}
	return fmt.Errorf("cleat: user %s may not use this agent; run as root: cleatctl login --agent --for %s --token TOKEN HOST:2381 "+
		"(cleatctl token create --client NAME, on a member, prints token and host)", name, name)
}
