// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	etcdclient "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/undo"
)

var undoVariants = []variant{etcdPlaintext, cleatSocket, cleatTLS}

// After any history, a range is as it was at any of its revisions. The other
// keys, and those that have or had a lease, are as before.
func TestUndo_RestoresAnyRevisionOfAnyRange(t *testing.T) {
	t.Parallel()
	first := *seed
	if first == 0 {
		first = uint64(time.Now().UnixNano())
	}
	t.Logf("go test -tags integration ./test/compat -run %s -seed %d", t.Name(), first)
	for _, v := range undoVariants {
		t.Run(v.name, func(t *testing.T) {
			t.Parallel()
			h := &undoHistory{T: t, rand: rand.New(rand.NewPCG(first, 1)), client: v.open(t, inMemory(t)...).client()}
			for range 25 {
				for range 20 {
					h.change()
				}
				h.undo()
			}
		})
	}
}

// undoHistory makes random changes and takes some back.
type undoHistory struct {
	*testing.T
	rand   *rand.Rand
	client *etcdclient.Client
	leases []etcdclient.LeaseID // all that were ever granted
	latest int64                // revision
}

func (h *undoHistory) key() string { return fmt.Sprintf("%c%02d", 'a'+h.rand.IntN(3), h.rand.IntN(30)) }

func (h *undoHistory) must(err error) {
	h.Helper()
	if err != nil {
		h.Fatal(err)
	}
}

func (h *undoHistory) change() {
	ctx := h.Context()
	value := func() string { return fmt.Sprint(h.rand.IntN(4)) }
	switch h.rand.IntN(12) {
	case 0:
		r, err := h.client.Delete(ctx, h.key()[:1+h.rand.IntN(2)], etcdclient.WithPrefix())
		h.must(err)
		h.latest = r.Header.Revision
	case 1:
		r, err := h.client.Grant(ctx, 1000)
		h.must(err)
		h.leases = append(h.leases, r.ID)
	case 2:
		if len(h.leases) > 0 { // it may be revoked already
			_, _ = h.client.Revoke(ctx, h.leases[h.rand.IntN(len(h.leases))])
		}
	case 3, 4:
		if len(h.leases) > 0 {
			_, _ = h.client.Put(ctx, h.key(), value(), etcdclient.WithLease(h.leases[h.rand.IntN(len(h.leases))]))
		}
	case 5:
		r, err := h.client.Txn(ctx).Then(etcdclient.OpPut("a"+h.key(), value()), etcdclient.OpPut("b"+h.key(), value()), etcdclient.OpDelete(h.key()[:2], etcdclient.WithPrefix())).Commit()
		if err == nil {
			h.latest = r.Header.Revision
		}
	case 6:
		r, err := h.client.Delete(ctx, h.key())
		h.must(err)
		h.latest = r.Header.Revision
	default:
		r, err := h.client.Put(ctx, h.key(), value())
		h.must(err)
		h.latest = r.Header.Revision
	}
}

func (h *undoHistory) someRange() undo.Range {
	a, b := h.key(), h.key()
	switch h.rand.IntN(4) {
	case 0:
		return undo.Range{Key: a}
	case 1:
		return undo.Range{Key: a[:1], End: etcdclient.GetPrefixRangeEnd(a[:1])}
	case 2:
		return undo.Range{Key: "\x00", End: "\x00"}
	}
	return undo.Range{Key: min(a, b), End: max(a, b) + "x"}
}

func (h *undoHistory) read(r undo.Range, revision int64) []*mvccpb.KeyValue {
	h.Helper()
	response, err := h.client.Get(h.Context(), r.Key, etcdclient.WithRange(r.End), etcdclient.WithRev(revision))
	h.must(err)
	return response.Kvs
}

func (h *undoHistory) undo() {
	u := &undo.Undo{Client: h.client, Range: h.someRange(), To: 1 + h.rand.Int64N(h.latest), Timeout: timeout, Progress: func(int) {}}
	d, err := u.Compare(h.Context())
	h.must(err)
	before, want := h.read(undo.Range{Key: "\x00", End: "\x00"}, 0), h.read(u.Range, u.To)
	leased := map[string]bool{}
	for _, record := range slices.Concat(before, want) {
		leased[string(record.Key)] = leased[string(record.Key)] || record.Lease != 0
	}
	isLeased := func(r *mvccpb.KeyValue) bool { return leased[string(r.Key)] }
	want = slices.DeleteFunc(want, isLeased)
	done, err := u.Apply(h.Context(), d, 1+h.rand.IntN(20), h.rand.IntN(2) == 0)
	h.must(err)
	if done.Keys != len(d.Changes) {
		h.Errorf("%d of %d keys were put back", done.Keys, len(d.Changes))
	}
	got := slices.DeleteFunc(h.read(u.Range, 0), isLeased)
	if len(got) != len(want) {
		h.Fatalf("%q at %d has %d keys, after the undo %d", u.Range, u.To, len(want), len(got))
	}
	for i, record := range got {
		old := want[i]
		if string(record.Key) != string(old.Key) || string(record.Value) != string(old.Value) {
			h.Errorf("%s is %s, at revision %d it was %s", record.Key, record.Value, u.To, old)
		}
	}
	changed := map[string]bool{}
	for _, c := range d.Changes {
		changed[c.Key] = !leased[c.Key]
	}
	unchanged := func(r *mvccpb.KeyValue) bool { return changed[string(r.Key)] }
	after := slices.DeleteFunc(h.read(undo.Range{Key: "\x00", End: "\x00"}, 0), unchanged)
	before = slices.DeleteFunc(before, unchanged)
	if fmt.Sprint(before) != fmt.Sprint(after) {
		h.Errorf("other keys have changed from\n%v\nto\n%v", before, after)
	}
	if again, err := u.Compare(h.Context()); err != nil || len(again.Changes) > 0 {
		h.Errorf("after the undo %d keys differ: %v", len(again.Changes), err)
	}
}

// Locks are taken and released while the user reads the difference.
func TestUndo_NeverOverwritesANewLease(t *testing.T) {
	t.Parallel()
	for _, v := range undoVariants {
		t.Run(v.name, func(t *testing.T) {
			t.Parallel()
			h := &undoHistory{T: t, client: v.open(t, inMemory(t)...).client()}
			lease, err := h.client.Grant(t.Context(), 1000)
			h.must(err)
			old, err := h.client.Put(t.Context(), "k", "old")
			h.must(err)
			_, err = h.client.Delete(t.Context(), "k")
			h.must(err)
			u := &undo.Undo{
				Client: h.client, Range: undo.Range{Key: "k", End: "l"}, To: old.Header.Revision,
				Timeout: timeout, Progress: func(int) {},
			}
			d, err := u.Compare(t.Context())
			h.must(err)
			for _, key := range []string{"k", "k/lock"} {
				_, err = h.client.Put(t.Context(), key, "held", etcdclient.WithLease(lease.ID))
				h.must(err)
			}
			changed, err := u.Changed(t.Context(), d)
			if v.name != etcdPlaintext.name && fmt.Sprint(changed) != "[k]" { // etcd lists keys without their leases
				t.Errorf("%q have changed: %v", changed, err)
			}
			if _, err := u.Apply(t.Context(), d, undo.DefaultMaxOps, true); !errors.As(err, new(*plan.ConflictError)) {
				t.Errorf("a forced undo: %v", err)
			}
		})
	}
}

// The members may allow fewer operations and smaller requests than usual. What
// others change meanwhile is not overwritten.
func TestUndo_StopsAtChangesByOthers(t *testing.T) {
	t.Parallel()
	for _, v := range undoVariants {
		t.Run(v.name, func(t *testing.T) {
			t.Parallel()
			client := v.open(t, append(inMemory(t), "--max-txn-ops=10", "--max-request-bytes=20000")...).client()
			ctx := t.Context()
			put := func(key, value string) int64 {
				t.Helper()
				r, err := client.Put(ctx, key, value)
				if err != nil {
					t.Fatal(err)
				}
				return r.Header.Revision
			}
			value := string(slices.Repeat([]byte("v"), 3000))
			for i := range 60 {
				put(fmt.Sprintf("k%02d", i), value)
			}
			to := put("k", "")
			if _, err := client.Delete(ctx, "k", etcdclient.WithPrefix()); err != nil {
				t.Fatal(err)
			}
			u := &undo.Undo{Client: client, Range: undo.Range{Key: "k", End: "l"}, To: to, Timeout: timeout, Progress: func(int) {}}
			d, err := u.Compare(ctx)
			if err != nil || len(d.Changes) != 61 {
				t.Fatalf("%d changes, %v", len(d.Changes), err)
			}
			if changed, err := u.Changed(ctx, d); err != nil || len(changed) > 0 {
				t.Errorf("%q have changed: %v", changed, err)
			}
			put("k50", "theirs")
			put("other", "theirs")
			if changed, err := u.Changed(ctx, d); err != nil || fmt.Sprint(changed) != "[k50]" {
				t.Errorf("%q have changed: %v", changed, err)
			}
			done, err := u.Apply(ctx, d, undo.DefaultMaxOps, false)
			conflict := new(plan.ConflictError)
			if !errors.As(err, &conflict) || fmt.Sprint(conflict.Keys) != "[k50]" || done.Keys == 0 || done.Keys > 51 {
				t.Errorf("put back %d keys, then %v", done.Keys, err)
			}
			if r, err := client.Get(ctx, "k50"); err != nil || string(r.Kvs[0].Value) != "theirs" {
				t.Errorf("k50 was overwritten: %v, %v", r, err)
			}
			checkForce(ctx, t, u, client, value)
		})
	}
}

// checkForce goes on after a conflict.
func checkForce(ctx context.Context, t *testing.T, u *undo.Undo, client *etcdclient.Client, value string) {
	t.Helper()
	d, err := u.Compare(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Put(ctx, "k50", "theirs again"); err != nil {
		t.Fatal(err)
	}
	if _, err := u.Apply(ctx, d, undo.DefaultMaxOps, true); err != nil {
		t.Fatal(err)
	}
	if r, err := client.Get(ctx, "k", etcdclient.WithPrefix()); err != nil || len(r.Kvs) != 61 || string(r.Kvs[51].Value) != value {
		t.Errorf("%d keys came back: %v", len(r.Kvs), err)
	}
}
