// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"fmt"

	"github.com/cleatd/cleat/internal/auth"
)

// A snapshot is the state of one member of the source, which may lag or be empty. Its users
// and roles must not replace newer ones: that would bring back permissions, or turn
// authentication off for the keys that this cluster has.

// WouldRevertRules reports whether a [ReplayRulesCommand] would replace newer users and roles.
// It works in every format, but another follower may be quicker than the command.
func (m *Machine) WouldRevertRules(c auth.Content) bool {
	return revertsRules(m.Rules(), m.store.Revision(), c)
}

func (a *applier) replayRules(body []byte) (Reply, error) {
	if a.format >= revocationFormat {
		next, err := auth.Load(ruleFields(body))
		if err != nil {
			return Reply{}, fmt.Errorf("%w: users and roles: %v", ErrCommand, err)
		}
		if revertsRules(a.rules, a.revision(), auth.Content{Enabled: next.Enabled, Revision: next.Revision}) {
			return Reply{}, ErrConflict
		}
	}
	if err := a.deleteAll(tableAuth, nil); err != nil {
		return Reply{}, err
	}
	err := ruleFields(body).Scan(nil, func(key, value []byte) error {
		a.batch.Set(tableAuth, key, value)
		return nil
	})
	if err != nil {
		return Reply{}, err
	}
	a.machine.tokens.Clear() // they may be of users who are gone
	return a.changedRules(auth.Load(authReader{a.batch}))
}

// ruleFields reads the records of package auth that a fieldWriter has appended.
type ruleFields []byte

func (r ruleFields) Scan(prefix []byte, fn func(key, value []byte) error) error {
	f := fieldReader{rest: r}
	for len(f.rest) > 0 {
		key, value := f.bytes(), f.bytes()
		if f.err != nil {
			return f.err
		}
		if !bytes.HasPrefix(key, prefix) {
			continue
		}
		if err := fn(key, value); err != nil {
			return err
		}
	}
	return nil
}

// revertsRules orders rules by their revision, which every change raises except the one that
// enables authentication. revision is that of the keys.
func revertsRules(now *auth.Rules, revision int64, next auth.Content) bool {
	if revision == 1 && countRules(now) == 0 {
		return false // the auth revision may be this cluster's own, from before it followed
	}
	nextRevision := max(next.Revision, auth.NewRules().Revision) // etcd may store none
	return nextRevision < now.Revision || nextRevision == now.Revision && now.Enabled && !next.Enabled
}
