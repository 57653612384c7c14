// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// View is a read-only view of the whole state at one moment. It does not block
// Apply. One goroutine uses it at a time, and closes it.
type View struct {
	*kv.View
	lost string // the letters of the tables that SalvageView could not read
}

// View returns a view of the state after the newest commit.
func (m *Machine) View() (View, error) {
	v, err := m.store.View()
	return View{View: v}, err
}

// BackgroundView is View for a reader that can give up: see [kv.Store.BackgroundView].
func (m *Machine) BackgroundView() (View, error) {
	v, err := m.store.BackgroundView()
	return View{View: v}, err
}

// LeaseReader returns a reader of the leases as they are in the view.
func (v View) LeaseReader() lease.Reader { return leaseReader{v} }

// Leases returns the leases by ID.
func (v View) Leases() ([]lease.Lease, error) {
	t, err := lease.Load(leaseReader{v}, nil)
	if err != nil {
		return nil, err
	}
	return t.All(), nil
}

// Rules returns users and roles.
func (v View) Rules() (*auth.Rules, error) {
	rules, err := auth.Load(authReader{v})
	if v.lacks(tableAuth) { // otherwise every certificate could write
		rules.Enabled = true
	}
	return rules, err
}

// Membership contains the members, the IDs of removed ones, and the alarms.
type Membership struct {
	Members []Member // by id
	Removed []uint64
	Alarms  []Alarm
}

// Membership returns the members in the view.
func (v View) Membership() (Membership, error) {
	c, err := readCluster(v)
	if err != nil {
		return Membership{}, err
	}
	return Membership{
		Members: c.sortedMembers(),
		Removed: slices.Sorted(maps.Keys(c.removed)),
		Alarms:  c.alarms,
	}, nil
}

// LedgerItem is an item with its bucket and expiry.
type LedgerItem struct {
	Bucket     string
	Key, Value []byte
	Expires    time.Time // zero: never
}

// Ledger calls fn for each item in encoded form, in key order;
// [DecodeLedgerItem] decodes it. The slices are valid only during the call. An
// error from fn stops the iteration.
func (v View) Ledger(fn func(key, value []byte) error) error { return v.Scan(tableLedger, nil, fn) }

// DecodeLedgerItem decodes an item from [View.Ledger]. The result shares the
// memory of key and value.
func DecodeLedgerItem(key, value []byte) (LedgerItem, error) {
	bucket, rest, found := bytes.Cut(key, []byte{0})
	if !found || len(bucket) == 0 {
		return LedgerItem{}, fmt.Errorf("state: ledger item %x without a bucket", key)
	}
	expires, value, err := decodeItem(value)
	if err == nil && expires < 0 {
		err = fmt.Errorf("state: ledger item %q has a negative expiry", key)
	}
	if err != nil {
		return LedgerItem{}, err
	}
	item := LedgerItem{Bucket: string(bucket), Key: rest, Value: value}
	if expires != 0 {
		item.Expires = time.Unix(expires, 0)
	}
	return item, nil
}
