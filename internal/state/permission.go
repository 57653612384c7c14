// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/lease"
)

// Users and roles change through the same log as the keys. A reader must not
// see keys with outdated permissions, so both become visible to readers at the
// same moment:
//
//	apply:   beginRulesChange ── commit the batch ── finish with the new rules
//	reader:  currentRules ── check ── read ── rulesUnchanged, or start again
//
// A reader that began earlier sees at the end that the rules have changed. A
// reader that begins during the commit waits for its end.

// tokenTTL is the default lifetime of an unused simple token.
const tokenTTL = 5 * time.Minute

type activeRules struct {
	*auth.Rules
	revocations *Revocations  // of certificates; they become visible in the same way
	replaced    chan struct{} // closed when new rules apply; nil unless a commit replaces these
}

// currentRules returns the current rules and waits for a running change.
func (m *Machine) currentRules() *activeRules {
	for {
		r := m.rules.Load()
		if r.replaced == nil {
			return r
		}
		<-r.replaced
	}
}

func (m *Machine) rulesUnchanged(rules *activeRules) bool { return m.rules.Load() == rules }

// beginRulesChange makes readers wait until finish is called, once, with the
// new rules. nil means the rules that were loaded meanwhile, or else the old
// ones. The caller holds mu.
func (m *Machine) beginRulesChange() (finish func(*activeRules)) {
	old := m.rules.Load()
	changing := &activeRules{Rules: old.Rules, revocations: old.revocations, replaced: make(chan struct{})}
	m.rules.Store(changing)
	return func(next *activeRules) {
		if m.rules.Load() == changing {
			if next == nil {
				next = &activeRules{Rules: old.Rules, revocations: old.revocations}
			}
			m.rules.Store(next)
		}
		close(changing.replaced)
	}
}

func (m *Machine) reloadRules() error {
	r, err := auth.Load(authReader{m.store})
	if err != nil {
		return fmt.Errorf("read users and roles: %w", err)
	}
	revocations, err := readRevocations(m.store)
	if err != nil {
		return err
	}
	m.announceRulesLocked(r)
	m.rules.Store(&activeRules{Rules: r, revocations: revocations})
	return nil
}

type authReader struct{ from scanner }

func (r authReader) Scan(prefix []byte, fn func(key, value []byte) error) error {
	return r.from.Scan(tableAuth, prefix, fn)
}

// Rules returns the current rules. To read keys with matching permissions, use
// the methods of Machine.
func (m *Machine) Rules() *auth.Rules { return m.currentRules().Rules }

// authorizer checks the permissions of one caller, in etcd's order and with
// etcd's errors.
type authorizer struct {
	rules   *auth.Rules
	caller  auth.Caller
	leases  *lease.Table
	keys    lease.Seeker  // the keys attached to leases
	writers *leaseWriters // nil outside of Apply

	// writableLeases contains leases whose keys the caller may all write. A
	// transaction may name the same lease in each of its puts.
	writableLeases map[int64]bool
}

func (a *applier) authorizer() authorizer {
	return authorizer{
		rules:   a.rules,
		caller:  a.caller,
		leases:  a.machine.leases,
		keys:    leaseTable{a.batch},
		writers: &a.machine.writers,
	}
}

func (m *Machine) authorizer(rules *activeRules, id Identity) authorizer {
	return authorizer{rules: rules.Rules, caller: auth.Caller(id), leases: m.leases, keys: leaseSeeker{m.store}}
}

// put checks the key, the other keys of the lease, and the previous value if it
// is requested.
func (a authorizer) put(r *pb.PutRequest) error {
	if err := a.rules.CheckWrite(a.caller, r.Key, nil); err != nil {
		return err
	}
	if r.Lease != 0 {
		if err := a.writeLease(r.Lease); err != nil {
			return err
		}
	}
	if !r.PrevKv {
		return nil
	}
	return a.rules.CheckRead(a.caller, r.Key, nil)
}

func (a authorizer) deleteRange(r *pb.DeleteRangeRequest) error {
	if err := a.rules.CheckWrite(a.caller, r.Key, r.RangeEnd); err != nil || !r.PrevKv {
		return err
	}
	return a.rules.CheckRead(a.caller, r.Key, r.RangeEnd)
}

// txn checks both branches. Otherwise the error would reveal the result of the
// compares.
func (a authorizer) txn(r *pb.TxnRequest) error {
	if !a.rules.Enabled {
		return a.rules.CheckLocal(a.caller)
	}
	if a.writableLeases == nil {
		a.writableLeases = make(map[int64]bool) // shared with nested transactions
	}
	for _, c := range r.GetCompare() {
		if err := a.rules.CheckRead(a.caller, c.Key, c.RangeEnd); err != nil {
			return err
		}
	}
	for _, ops := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range ops {
			if err := a.op(op); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a authorizer) op(op *pb.RequestOp) error {
	switch {
	case op.GetRequestRange() != nil:
		return a.rules.CheckRead(a.caller, op.GetRequestRange().Key, op.GetRequestRange().RangeEnd)
	case op.GetRequestPut() != nil:
		return a.put(op.GetRequestPut())
	case op.GetRequestDeleteRange() != nil:
		return a.deleteRange(op.GetRequestDeleteRange())
	case op.GetRequestTxn() != nil:
		return a.txn(op.GetRequestTxn())
	}
	return nil
}

// writeLease checks write permission for all keys of a lease, because they are
// deleted with it. A missing lease has no keys.
func (a authorizer) writeLease(id int64) error {
	if a.writableLeases[id] || a.rules.CheckAdmin(a.caller) == nil || a.writers.contains(a.rules, id, a.caller) {
		return nil
	}
	if err := a.rules.CheckWriteAll(a.caller, a.keysOf(id)); err != nil {
		return err
	}
	a.writers.add(a.rules, id, a.caller.Name)
	if a.writableLeases != nil {
		a.writableLeases[id] = true
	}
	return nil
}

func (a authorizer) keysOf(id int64) auth.FirstKey {
	return func(from, to []byte) ([]byte, error) {
		if _, known := a.leases.Lookup(id); !known {
			return nil, nil
		}
		return lease.FirstKey(a.keys, id, from, to)
	}
}

// MayWatch returns an error if the caller may not watch a range.
func (m *Machine) MayWatch(id Identity, key, end []byte) error {
	return m.Rules().CheckRead(auth.Caller(id), key, end)
}

// MayRenew returns an error if the caller may not renew a lease.
func (m *Machine) MayRenew(id Identity, lease int64) error {
	return m.authorize(id, func(p authorizer) error { return p.writeLease(lease) })
}

// LeaseKeys returns the keys attached to a lease, in order, if the caller may
// read all of them. It fails with lease.ErrNotFound. It checks the list that it
// returns, because keys may be attached at any time.
func (m *Machine) LeaseKeys(id Identity, lease int64) (keys [][]byte, err error) {
	return m.ReadLeaseKeys(id, lease, func(int) error { return nil })
}

// ReadLeaseKeys is LeaseKeys that calls reserve as Range does.
func (m *Machine) ReadLeaseKeys(id Identity, lease int64, reserve func(bytes int) error) (keys [][]byte, err error) {
	err = m.authorize(id, func(p authorizer) (err error) {
		keys, err = m.leases.Keys(reservingReader{leaseReader{m.store}, reserve}, lease)
		if err != nil || p.rules.CheckAdmin(p.caller) == nil {
			return err
		}
		for _, key := range keys {
			if err := p.rules.CheckRead(p.caller, key, nil); err != nil {
				keys = nil
				return err
			}
		}
		return nil
	})
	return keys, err
}

// reservingReader reserves memory for keeping the keys that it reads, and for
// encoding them.
type reservingReader struct {
	lease.Reader
	reserve func(bytes int) error
}

func (r reservingReader) Scan(prefix []byte, fn func(key, value []byte) error) error {
	const overhead = 48
	unreserved := 0
	return r.Reader.Scan(prefix, func(key, value []byte) error {
		unreserved += overhead + 2*len(key)
		if unreserved >= stepCost {
			if err := r.reserve(unreserved); err != nil {
				return err
			}
			unreserved = 0
		}
		return fn(key, value)
	})
}

// ListLeases returns all leases by ID. Like in etcd, the caller must have read
// permission for all of their keys.
func (m *Machine) ListLeases(id Identity) (all []lease.Lease, err error) {
	err = m.authorize(id, func(p authorizer) error {
		all = m.leases.All()
		if p.rules.CheckAdmin(p.caller) == nil {
			return nil
		}
		for _, l := range all {
			if err := p.rules.CheckReadAll(p.caller, p.keysOf(l.ID)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// authorize calls check for an authenticated caller, and again if users or
// roles have changed meanwhile.
func (m *Machine) authorize(id Identity, check func(authorizer) error) error {
	for {
		rules := m.currentRules()
		if err := rules.CheckAuthenticated(auth.Caller(id)); err != nil {
			return err
		}
		err := check(m.authorizer(rules, id))
		if m.rulesUnchanged(rules) {
			return err
		}
	}
}

// ObserveRules calls observe with the current rules, and then with each new version, in order
// and one at a time. That includes the versions within a batch, which [Machine.Rules] never
// returns. observe must not block, and must not call the machine.
//
// observe has seen a version before any key that was written after it can be read, unless a
// checkpoint has brought both. So a reader that reads keys and then calls [Machine.Rules], which
// waits for a checkpoint's rules, knows that observe has seen all versions older than those keys.
func (m *Machine) ObserveRules(observe func(*auth.Rules)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rulesObservers = append(m.rulesObservers, observe)
	observe(m.Rules())
}

func (m *Machine) announceRulesLocked(r *auth.Rules) {
	for _, observe := range m.rulesObservers {
		observe(r)
	}
}
