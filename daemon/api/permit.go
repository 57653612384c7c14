// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// A watcher, an observer and a waiting contender outlive the check of their
// request, so each holds a permit. A permit belongs to the user, not to the token.
// It is revoked when the user loses a permission that it needs, and is never restored.
//
// The state machine revokes permits while it applies the change, before it commits any later
// key (see [state.Machine.ObserveRules]). So a holder that reads events, then calls refresh, and
// still has its permit, has read nothing that was committed after a revocation. No old version of
// the rules is kept, and a permission that is restored at once is still noticed as lost.
//
// Not covered: a checkpoint has only the final rules. A member that installs one keeps the permits
// of a user that has lost and regained a permission meanwhile.

// permit is the permission of one watcher, or of another long-lived call.
type permit struct {
	*holder
	reads   kv.Range
	place   int32 // 1-based index in permits.byUser, or zero if absent; under permits.mu
	revoked atomic.Bool
}

// holder is what the permits of one call share. It never changes.
type holder struct {
	id       state.Identity
	writes   []byte // a key that the call must also be allowed to write; nil: none
	onRevoke func() // called by the state machine; must not block
}

// identity returns the holder as if it had authenticated under these rules.
func (p *permit) identity(rules *auth.Rules) state.Identity {
	if p.id.Root {
		return p.id
	}
	return state.Identity{Name: p.id.Name, Revision: rules.Revision, Wildcard: p.id.Wildcard, Local: p.id.Local}
}

func (p *permit) allowedBy(rules *auth.Rules) bool {
	holder := auth.Caller(p.identity(rules))
	return rules.CheckRead(holder, p.reads.Key, p.reads.End) == nil && (p.writes == nil || rules.CheckWrite(holder, p.writes, nil) == nil)
}

// permits are the permits that can be revoked, which excludes those of the local
// administrator.
type permits struct {
	machine *state.Machine

	mu     sync.Mutex  // guards the fields below; the state machine waits for it
	rules  *auth.Rules // the newest version, which allows all permits in byUser
	byUser map[string][]*permit
}

func newPermits(machine *state.Machine) *permits {
	t := &permits{machine: machine, byUser: make(map[string][]*permit)}
	machine.ObserveRules(t.enforce)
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
	if !p.allowedBy(t.rules) {
		return auth.ErrDenied
	}
	t.byUser[p.id.Name] = append(t.byUser[p.id.Name], p)
	p.place = int32(len(t.byUser[p.id.Name]))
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
	if p.place == 0 {
		return
	}
	held := t.byUser[p.id.Name]
	last := len(held) - 1
	held[p.place-1], held[last].place = held[last], p.place
	held[last], p.place = nil, 0
	t.byUser[p.id.Name] = held[:last]
	if last == 0 {
		delete(t.byUser, p.id.Name)
	}
}

// refresh waits until the permits were checked against the rules of a checkpoint that is being
// installed, whose keys can be read a moment earlier.
func (t *permits) refresh() { t.machine.Rules() }

// enforce revokes the permits that the next version of the rules does not allow.
func (t *permits) enforce(next *auth.Rules) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.rules
	t.rules = next
	switch loss := next.Loss; {
	case before != nil && before.Enabled && !next.Enabled: // local callers lose everything
		for user := range t.byUser {
			t.revokeLocked(user)
		}
	case loss.None:
	case loss.User != "":
		t.revokeLocked(loss.User)
	default:
		for user := range t.byUser {
			if loss.Role == "" || before.HasRole(user, loss.Role) {
				t.revokeLocked(user)
			}
		}
	}
}

// revokeLocked revokes the permits of a user that the rules do not allow.
func (t *permits) revokeLocked(user string) {
	for _, p := range slices.Backward(t.byUser[user]) { // a removal moves the last one, which was checked
		if !p.allowedBy(t.rules) {
			t.removeLocked(p)
			p.revoked.Store(true)
			p.onRevoke()
		}
	}
}

// permitFor returns a permit for a caller that may read a range now. The caller
// must remove it.
func (c *caller) permitFor(ctx context.Context, reads kv.Range, writes []byte, onRevoke func()) (*permit, error) {
	p := &permit{holder: &holder{writes: writes, onRevoke: onRevoke}, reads: reads}
	return p, c.grant(ctx, p)
}

// grant is permitFor in the caller's memory. If the identity has changed, as with the rules,
// the permit gets a new holder: earlier permits keep theirs.
func (c *caller) grant(ctx context.Context, p *permit) error {
	a := c.authorizer
	id, err := c.identity(ctx)
	if err != nil {
		return err
	}
	// Only a JWT has a revision of its own. Others must not fail because the
	// rules have changed since identity has returned.
	if err := a.machine.MayWatch(id, p.reads.Key, p.reads.End); err != nil && (a.jwt != nil || !errors.Is(err, auth.ErrOldRevision)) {
		return err
	}
	id.Wildcard = c.id.Wildcard // at any format: the permit may outlast it, and makes no commands
	if id != p.id {
		p.holder = &holder{id: id, writes: p.writes, onRevoke: p.onRevoke}
	}
	return a.permits.add(p)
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
