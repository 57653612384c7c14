// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"
	"math"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatd/cleat/internal/accept"
)

// administrators may use the admin API, and act as the user of the first login.
var administrators = []string{"root", "@cleat"}

// ErrWho means that a rule cannot name a user or group, or that none names it.
var ErrWho = errors.New("agent: wrong user or group")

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
	switch {
	case err != nil && group:
		return 0, fmt.Errorf("%w: /etc/group has no group %q: create it with groupadd --system, "+
			"or name a group of a directory service by its ID", ErrWho, name)
	case err != nil:
		return 0, fmt.Errorf("%w: /etc/passwd has no user %q: name a user of a directory service by its ID; %s",
			ErrWho, name, dynamicAdvice)
	}
	return uint32(id), nil
}

// systemd lends these IDs to units with DynamicUser=yes while they run, as user and as group.
const firstDynamicID, lastDynamicID = 61184, 65519

const dynamicAdvice = "for a unit with DynamicUser=yes, create a group, " +
	"set SupplementaryGroups=GROUP in the unit, and use --for @GROUP"

func isDynamic(id uint32) bool { return firstDynamicID <= id && id <= lastDynamicID }

// checkWho returns an error unless a new rule may name a user or @GROUP.
func checkWho(who string) error {
	id, err := lookUp(who)
	if _, notNumeric := strconv.Atoi(strings.TrimPrefix(who, "@")); err == nil && notNumeric == nil && isDynamic(id) {
		return fmt.Errorf("%w: systemd gives the ID %d to one unit after another: %s", ErrWho, id, dynamicAdvice)
	}
	return err
}

// Who returns how a rule should name a user ID, and advice that must go with it, or "".
func Who(uid uint32) (who, advice string) {
	who = strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(who); err == nil {
		return u.Username, ""
	}
	if isDynamic(uid) {
		return "@GROUP", "; its unit has DynamicUser=yes, " +
			"so first create a group and set SupplementaryGroups=GROUP there"
	}
	return who, ""
}

// PeerFor returns what the kernel would report for a new process of a user or @GROUP, as far as
// the machine's files tell.
func PeerFor(who string) (accept.Peer, error) {
	id, err := lookUp(who)
	if err != nil || isGroup(who) {
		return accept.Peer{UID: math.MaxUint32, GIDs: []uint32{id}}, err
	}
	p := accept.Peer{UID: id}
	if u, err := user.LookupId(strconv.FormatUint(uint64(id), 10)); err == nil {
		groups, _ := u.GroupIds() // without them, it is in none
		for _, text := range groups {
			if gid, err := strconv.ParseUint(text, 10, 32); err == nil {
				p.GIDs = append(p.GIDs, uint32(gid))
			}
		}
	}
	return p, nil
}

// refusal names the command that gives a process access.
func refusal(p accept.Peer) error {
	who, advice := Who(p.UID)
	name := who
	if isGroup(who) {
		name = strconv.FormatUint(uint64(p.UID), 10)
	}
	return fmt.Errorf("cleat: user %s may not use this agent; "+
		"run as root: cleatctl login --agent --for %s --token TOKEN HOST:2381 "+
		"(cleatctl token create --client NAME, on a member, prints token and host)%s", name, who, advice)
}
