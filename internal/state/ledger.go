// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/kv"
)

// The ledger is a replicated table of key-value items in buckets, for data of
// the daemon such as certificates and tokens. It has no revisions and cannot be
// watched. An item may expire. Expiry depends on the time in the command, which
// its proposer has set, so that all members agree.
//
//	tableLedger <bucket> 00 <key>          -> version, expiry, value
//	tableExpiry <expiry> <bucket> 00 <key> -> nothing

// Condition is a condition for a ledger commit.
type Condition byte

// The conditions of an [Op].
const (
	Always Condition = iota
	Absent           // the key is missing
	Equals           // the key's value is Op.Old
)

// Op is one change of a ledger commit. If Check is set it is only a condition.
type Op struct {
	Bucket  string
	Key     []byte
	Value   []byte    // nil deletes
	Expires time.Time // zero: never; stored in seconds
	If      Condition
	Old     []byte
	Check   bool // test the condition only
}

// Item is an item of a bucket.
type Item struct {
	Key, Value []byte
}

const ledgerVersion = 1

// LedgerCommand returns the command that applies all ops, or none if a
// condition fails; the result is then ErrConflict. Conditions are tested before
// the first change. Items that have expired at now count as missing.
func LedgerCommand(now time.Time, ops []Op) []byte {
	b := appendPrefix(nil, kindLedgerCommit, Identity{Root: true})
	b = binary.AppendVarint(b, now.Unix())
	for _, op := range ops {
		flags := byte(op.If)
		if op.Value == nil {
			flags |= 1 << 6
		}
		if op.Check {
			flags |= 1 << 7
		}
		b = append(b, flags)
		b = appendField(b, []byte(op.Bucket))
		b = appendField(b, op.Key)
		b = appendField(b, op.Value)
		b = appendField(b, op.Old)
		b = binary.AppendVarint(b, unixOrZero(op.Expires))
	}
	return b
}

// LedgerExpireCommand returns the command that deletes items which have expired
// at now, at most max of them.
func LedgerExpireCommand(now time.Time, max int) []byte {
	b := appendPrefix(nil, kindLedgerExpire, Identity{Root: true})
	b = binary.AppendVarint(b, now.Unix())
	return binary.AppendUvarint(b, uint64(max))
}

func unixOrZero(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.Unix()
}

func appendField(b, v []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(v))), v...)
}

// fieldReader decodes what appendField and AppendVarint have written. It keeps
// the first error.
type fieldReader struct {
	rest []byte
	err  error
}

func (f *fieldReader) bytes() []byte {
	n, size := binary.Uvarint(f.rest)
	if f.err != nil || size <= 0 || n > uint64(len(f.rest)-size) {
		f.cut()
		return nil
	}
	v := f.rest[size : size+int(n)]
	f.rest = f.rest[size+int(n):]
	return v
}

func (f *fieldReader) varint() int64 {
	v, size := binary.Varint(f.rest)
	if f.err != nil || size <= 0 {
		f.cut()
		return 0
	}
	f.rest = f.rest[size:]
	return v
}

func (f *fieldReader) uvarint() uint64 {
	v, size := binary.Uvarint(f.rest)
	if f.err != nil || size <= 0 {
		f.cut()
		return 0
	}
	f.rest = f.rest[size:]
	return v
}

func (f *fieldReader) flags() byte {
	if f.err != nil || len(f.rest) == 0 {
		f.cut()
		return 0
	}
	v := f.rest[0]
	f.rest = f.rest[1:]
	return v
}

func (f *fieldReader) cut() {
	f.rest, f.err = nil, fmt.Errorf("%w: truncated field", ErrCommand)
}

func decodeOps(body []byte) (now int64, ops []Op, err error) {
	f := fieldReader{rest: body}
	now = f.varint()
	for len(f.rest) > 0 && f.err == nil {
		flags := f.flags()
		op := Op{If: Condition(flags & 0x3f), Check: flags&(1<<7) != 0}
		op.Bucket, op.Key = string(f.bytes()), f.bytes()
		op.Value = f.bytes()
		if flags&(1<<6) != 0 {
			op.Value = nil
		}
		op.Old = f.bytes()
		if expires := f.varint(); expires != 0 {
			op.Expires = time.Unix(expires, 0)
		}
		ops = append(ops, op)
	}
	return now, ops, f.err
}

func ledgerKey(bucket string, key []byte) []byte {
	return slices.Concat([]byte(bucket), []byte{0}, key)
}

func expiryKey(expires int64, item []byte) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(expires)), item...)
}

func encodeItem(expires int64, value []byte) []byte {
	return append(binary.AppendVarint([]byte{ledgerVersion}, expires), value...)
}

func decodeItem(v []byte) (expires int64, value []byte, err error) {
	if len(v) < 2 || v[0] != ledgerVersion {
		return 0, nil, fmt.Errorf("state: ledger item of unknown format (%d bytes)", len(v))
	}
	expires, n := binary.Varint(v[1:])
	if n <= 0 {
		return 0, nil, fmt.Errorf("state: ledger item without an expiry")
	}
	return expires, v[1+n:], nil
}

func expired(expires, now int64) bool { return expires != 0 && expires <= now }

func (a *applier) ledgerCommit(body []byte) (Reply, error) {
	now, ops, err := decodeOps(body)
	if err != nil {
		return Reply{}, err
	}
	for _, op := range ops {
		if err := checkCondition(a.batch, now, op); err != nil {
			return Reply{}, err
		}
	}
	for _, op := range ops {
		if op.Check {
			continue
		}
		if err := a.ledgerSet(op); err != nil {
			return Reply{}, err
		}
	}
	return Reply{Revision: a.revision()}, nil
}

func checkCondition(from getter, now int64, op Op) error {
	if op.If == Always {
		return nil
	}
	expires, value, err := getItem(from, ledgerKey(op.Bucket, op.Key))
	if err != nil {
		return err
	}
	present := value != nil && !expired(expires, now)
	if (op.If == Absent && present) || (op.If == Equals && (!present || !bytes.Equal(value, op.Old))) {
		return ErrConflict
	}
	return nil
}

func (a *applier) ledgerSet(op Op) error {
	a.bucketChanged(op.Bucket)
	item := ledgerKey(op.Bucket, op.Key)
	expires, _, err := getItem(a.batch, item)
	if err != nil {
		return err
	}
	if expires != 0 {
		a.batch.Delete(tableExpiry, expiryKey(expires, item))
	}
	if op.Value == nil {
		a.batch.Delete(tableLedger, item)
		return nil
	}
	setItem(a.batch, item, op.Value, unixOrZero(op.Expires))
	a.countRevocation(op.Bucket)
	return nil
}

// getter reads side tables: of the store, or of the current batch.
type getter interface {
	Get(table byte, key []byte) ([]byte, error)
}

// getItem returns an item, even if it has expired. The value is nil only if it is missing.
func getItem(from getter, item []byte) (expires int64, value []byte, err error) {
	raw, err := from.Get(tableLedger, item)
	if err != nil || raw == nil {
		return 0, nil, err
	}
	return decodeItem(raw)
}

func setItem(b *kv.Batch, item, value []byte, expires int64) {
	b.Set(tableLedger, item, encodeItem(expires, value))
	if expires != 0 {
		b.Set(tableExpiry, expiryKey(expires, item), nil)
	}
}

// ledgerExpire deletes expired items, oldest first.
func (a *applier) ledgerExpire(body []byte) (Reply, error) {
	f := fieldReader{rest: body}
	now := f.varint()
	max, n := binary.Uvarint(f.rest)
	if f.err != nil || n <= 0 {
		return Reply{}, fmt.Errorf("%w: ledger expiry", ErrCommand)
	}
	var due [][]byte
	err := a.batch.Scan(tableExpiry, nil, func(key, _ []byte) error {
		if len(key) < 8 || !expired(int64(binary.BigEndian.Uint64(key)), now) || uint64(len(due)) >= max {
			return errStopScan
		}
		due = append(due, bytes.Clone(key))
		return nil
	})
	if err != nil && !errors.Is(err, errStopScan) {
		return Reply{}, err
	}
	for _, key := range due {
		a.batch.Delete(tableExpiry, key)
		a.batch.Delete(tableLedger, key[8:])
		a.bucketChanged(bucketOf(key[8:]))
	}
	return Reply{Revision: a.revision()}, nil
}

var errStopScan = errors.New("state: stop")

// LedgerHasExpired reports whether the ledger contains items that have expired
// at now.
func (m *Machine) LedgerHasExpired(now time.Time) (due bool, err error) {
	err = m.store.Scan(tableExpiry, nil, func(key, _ []byte) error {
		due = len(key) >= 8 && expired(int64(binary.BigEndian.Uint64(key)), now.Unix())
		return errStopScan
	})
	if errors.Is(err, errStopScan) {
		err = nil
	}
	return due, err
}

// LedgerGet returns the value of an item, or nil if it is missing or has
// expired at now.
func (m *Machine) LedgerGet(now time.Time, bucket string, key []byte) ([]byte, error) {
	expires, value, err := getItem(m.store, ledgerKey(bucket, key))
	if err != nil || expired(expires, now.Unix()) {
		return nil, err
	}
	return bytes.Clone(value), nil
}

// LedgerList returns the items of a bucket whose keys have the prefix, in order
// and without those that have expired at now.
func (m *Machine) LedgerList(now time.Time, bucket string, prefix []byte) ([]Item, error) {
	var items []Item
	whole := ledgerKey(bucket, prefix)
	err := m.store.Scan(tableLedger, whole, func(key, raw []byte) error {
		expires, value, err := decodeItem(raw)
		if err != nil || expired(expires, now.Unix()) {
			return err
		}
		items = append(items, Item{Key: bytes.Clone(key[len(bucket)+1:]), Value: bytes.Clone(value)})
		return nil
	})
	return items, err
}

// ledgerWaiters notifies readers when a bucket of the ledger changes. A reader
// takes the channel before it reads, so it misses no change:
//
//	changed := m.LedgerChanged(bucket)
//	read the bucket
//	wait for changed, then start again
type ledgerWaiters struct {
	mu      sync.Mutex
	buckets map[string]chan struct{} // guarded by mu; by bucket, closed at its next change
}

func (c *ledgerWaiters) notify(buckets map[string]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for bucket := range buckets {
		if changed := c.buckets[bucket]; changed != nil {
			close(changed)
			delete(c.buckets, bucket)
		}
	}
}

func (c *ledgerWaiters) notifyAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, changed := range c.buckets {
		close(changed)
	}
	clear(c.buckets)
}

// LedgerChanged returns a channel that is closed when this member has applied a
// change of the bucket, or has installed a checkpoint, which may change
// anything. It may be called concurrently.
func (m *Machine) LedgerChanged(bucket string) <-chan struct{} {
	c := &m.ledgerWaiters
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.buckets == nil {
		c.buckets = make(map[string]chan struct{})
	}
	if c.buckets[bucket] == nil {
		c.buckets[bucket] = make(chan struct{})
	}
	return c.buckets[bucket]
}

func (a *applier) bucketChanged(bucket string) {
	if a.changedBuckets == nil {
		a.changedBuckets = make(map[string]bool)
	}
	a.changedBuckets[bucket] = true
}

func bucketOf(item []byte) string {
	bucket, _, _ := bytes.Cut(item, []byte{0})
	return string(bucket)
}
