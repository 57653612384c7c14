// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/state"
)

// A watcher, an observer and a waiting contender outlive the check of their
// request, so each holds a permit. A permit belongs to the user, not to the token.
// It is revoked when the user loses a permission that it needs, and is never restored.
//
// New rules become visible no later than the keys committed after them (see
// package state). So a holder that reads events, then calls refresh, and still has
// its permit, has read nothing that was committed after a revocation. The server
// also calls refresh periodically, for holders without events.

// permit is the permission of one long-lived call.
type permit struct {
	id       state.Identity
	reads    kv.Range
	writes   []byte // a key; nil: none
	onRevoke func() // must not block
	revoked  atomic.Bool
}

// identity returns the holder as if it had authenticated under these rules.
func (p *permit) identity(rules *auth.Rules) state.Identity {
	if p.id.Root {
		return p.id
	}
	return state.Identity{Name: p.id.Name, Revision: rules.Revision, Wildcard: p.id.Wildcard}
}

func (p *permit) allowedBy(rules *auth.Rules) bool {
	holder := auth.Caller(p.identity(rules))
	return rules.CheckRead(holder, p.reads.Key, p.reads.End) == nil && (p.writes == nil || rules.CheckWrite(holder, p.writes, nil) == nil)
}

// permits are the permits that can be revoked, which excludes those of the local
// administrator.
type permits struct {
	rules   func() *state.RulesChange
	checked atomic.Pointer[state.RulesChange] // the rules that allow all permits in byUser; written under mu

	mu     sync.Mutex
	byUser map[string]map[*permit]struct{}
}

func newPermits(rules func() *state.RulesChange) *permits {
	t := &permits{rules: rules, byUser: make(map[string]map[*permit]struct{})}
	t.checked.Store(rules())
	return t
}

// add fails with auth.ErrDenied. Otherwise the caller must call remove.
func (t *permits) add(p *permit) error {
	if p.id.Root {
		return nil
	}
	t.refresh()
	t.mu.Lock()
	defer t.mu.Unlock()
	if !p.allowedBy(t.checked.Load().Rules) {
		return auth.ErrDenied
	}
	if t.byUser[p.id.Name] == nil {
		t.byUser[p.id.Name] = make(map[*permit]struct{})
	}
	t.byUser[p.id.Name][p] = struct{}{}
	return nil
}

// remove may be called more than once.
func (t *permits) remove(p *permit) {
	if p.id.Root {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removeLocked(p)
}

func (t *permits) removeLocked(p *permit) {
	delete(t.byUser[p.id.Name], p)
	if len(t.byUser[p.id.Name]) == 0 {
		delete(t.byUser, p.id.Name)
	}
}

// refresh revokes the permits that any rules since the last call do not allow.
func (t *permits) refresh() {
	if t.rules() == t.checked.Load() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for before := t.checked.Load(); before.Next() != nil; before = before.Next() {
		now := before.Next()
		t.revokeLocked(before.Rules, now.Rules)
		t.checked.Store(now)
	}
}

func (t *permits) revokeLocked(before, now *auth.Rules) {
	for user, held := range t.byUser {
		if samePermissions(before, now, user) {
			continue
		}
		for p := range held {
			if !p.allowedBy(now) {
				t.removeLocked(p)
				p.revoked.Store(true)
				p.onRevoke()
			}
		}
	}
}

// samePermissions lets refresh skip the permits of users that a change does not affect.
func samePermissions(a, b *auth.Rules, user string) bool {
	before, _ := a.User(user)
	after, _ := b.User(user)
	return a.Enabled == b.Enabled && slices.EqualFunc(before.Roles, after.Roles, func(x, y string) bool {
		old, _ := a.Role(x)
		now, _ := b.Role(y)
		return x == y && slices.EqualFunc(old.Permissions, now.Permissions, func(p, q auth.Permission) bool {
			return p.Type == q.Type && bytes.Equal(p.Key, q.Key) && bytes.Equal(p.End, q.End)
		})
	})
}

// permitFor returns a permit for a caller that may read a range now. The caller
// must remove it.
func (c *caller) permitFor(ctx context.Context, reads kv.Range, writes []byte, onRevoke func()) (*permit, error) {
	a := c.authorizer
	id, err := c.identity(ctx)
	if err != nil {
		return nil, err
	}
	// Only a JWT has a revision of its own. Others must not fail because the
	// rules have changed since identity has returned.
	if err := a.machine.MayWatch(id, reads.Key, reads.End); err != nil && (a.jwt != nil || !errors.Is(err, auth.ErrOldRevision)) {
		return nil, err
	}
	id.Wildcard = c.id.Wildcard // at any format: the permit may outlast it, and makes no commands
	p := &permit{id: id, reads: reads, writes: writes, onRevoke: onRevoke}
	return p, a.permits.add(p)
}

// whilePermitted calls wait with a permit for the keys under a prefix. If that is
// revoked, wait's context is canceled and the result is auth.ErrDenied.
func (c *caller) whilePermitted(ctx context.Context, prefix string, writes []byte, wait func(context.Context, *permit) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	p, err := c.permitFor(ctx, kv.Range{Key: []byte(prefix), End: prefixEnd(prefix)}, writes, func() { cancel(auth.ErrDenied) })
	if err != nil {
		return err
	}
	defer c.authorizer.permits.remove(p)
	err = wait(ctx, p)
	return cmp.Or(c.authorizer.permits.check(p), err)
}

// check returns auth.ErrDenied if the permit was revoked.
func (t *permits) check(p *permit) error {
	t.refresh()
	if p.revoked.Load() {
		return auth.ErrDenied
	}
	return nil
}
