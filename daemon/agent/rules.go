// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/durable"
)

// Rule lets a user or group of the machine act as a user of the cluster.
type Rule struct {
	Who       string `json:"who"` // a user, or @GROUP
	User      string `json:"user"`
	Namespace string `json:"namespace,omitempty"` // the prefix of all keys that it reaches
}

// Rules are the rules of an agent or a member, with the file that stores them. The methods may be
// called concurrently.
type Rules struct {
	path    string
	writing sync.Mutex // held while the file is replaced
	now     atomic.Pointer[state]
}

// OpenRules reads a file of rules. A missing one has none. Errors wrap ErrState.
func OpenRules(path string) (*Rules, error) {
	s, err := readRules(path)
	if err != nil {
		return nil, err
	}
	r := &Rules{path: path}
	r.now.Store(&s)
	return r, nil
}

// Lineage returns the IDs of the clusters for which a member's rules hold.
func (r *Rules) Lineage() []string { return r.now.Load().Lineage }

// Bind makes the rules hold for the clusters of a lineage, and says how many it has dropped: all,
// unless they held for one of these before. The error only means that the file has not changed.
func (r *Rules) Bind(lineage []string) (dropped int, _ error) {
	r.writing.Lock()
	defer r.writing.Unlock()
	next := *r.now.Load()
	if !slices.ContainsFunc(lineage, func(id string) bool { return slices.Contains(next.Lineage, id) }) {
		dropped, next.Rules = len(next.Rules), nil
	}
	next.Lineage = lineage
	r.now.Store(&next)
	return dropped, next.writeFile(r.path)
}

// List returns the rules in the order in which they were made. The caller must not change them.
func (r *Rules) List() []Rule { return r.now.Load().Rules }

// For returns the rule for a process, or false.
func (r *Rules) For(p accept.Peer) (Rule, bool) { return r.now.Load().ruleFor(p) }

// Uses reports whether a rule names a user of the cluster.
func (r *Rules) Uses(user string) bool {
	return slices.ContainsFunc(r.List(), func(r Rule) bool { return r.User == user })
}

// Add stores a rule, in place of an earlier one for the same user or group. It fails with ErrWho,
// or with an error of the disk.
func (r *Rules) Add(rule Rule) error {
	if err := checkWho(rule.Who); err != nil {
		return err
	}
	return r.change(func(s state) state { return s.with(rule) })
}

// Remove deletes the rule for a user or @GROUP. It fails with ErrWho, or with an error of the disk.
func (r *Rules) Remove(who string) error {
	if !slices.ContainsFunc(r.List(), func(r Rule) bool { return r.Who == who }) {
		return fmt.Errorf("%w: this machine has no rule for %q; cleatctl agent list shows them", ErrWho, who)
	}
	return r.change(func(s state) state { return s.without(who) })
}

// change replaces the state on disk, and then in memory.
func (r *Rules) change(change func(state) state) error {
	r.writing.Lock()
	defer r.writing.Unlock()
	next := change(*r.now.Load())
	if err := next.writeFile(r.path); err != nil {
		return err
	}
	r.now.Store(&next)
	return nil
}

const stateFormat = 1

// state is the content of a file of rules.
type state struct {
	Format  int      `json:"format"`
	Cluster string   `json:"cluster_id,omitempty"` // an agent knows it after its first connection
	Lineage []string `json:"lineage,omitempty"`    // only on a member; see Bind
	Rules   []Rule   `json:"rules"`
}

func readRules(path string) (s state, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return state{Format: stateFormat}, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	if err != nil {
		return s, fmt.Errorf("%w: %w", ErrState, err)
	}
	if s.Format != stateFormat {
		return s, fmt.Errorf("%w: %s has format %d, this version reads %d", ErrState, path, s.Format, stateFormat)
	}
	return s, nil
}

func (s state) writeFile(path string) error {
	text, err := json.MarshalIndent(s, "", "\t")
	if err != nil {
		return fmt.Errorf("write as JSON: %w", err)
	}
	return durable.WriteFile(path, append(text, '\n'))
}

// with returns the state with a rule added, or replaced at its place.
func (s state) with(rule Rule) state {
	s.Rules = slices.Clone(s.Rules)
	at := slices.IndexFunc(s.Rules, func(r Rule) bool { return r.Who == rule.Who })
	if at < 0 {
		s.Rules = append(s.Rules, rule)
	} else {
		s.Rules[at] = rule
	}
	return s
}

func (s state) without(who string) state {
	s.Rules = slices.DeleteFunc(slices.Clone(s.Rules), func(r Rule) bool { return r.Who == who })
	return s
}
