// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

// keyCluster is members that share a ledger and fetch keys from one another.
type keyCluster struct {
	t       *testing.T
	ledger  *ledgertest.Memory
	members map[uint64]*keeper // fixed once all have started

	mu     sync.Mutex
	listed []uint64              // under mu
	here   map[uint64]*Authority // under mu: those that are up
}

func (f *keyCluster) list() []uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.listed)
}

func (f *keyCluster) forget(id uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.listed = slices.DeleteFunc(slices.Clone(f.listed), func(m uint64) bool { return m == id })
}

func (f *keyCluster) responses(id uint64, a *Authority) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.here[id] = a
}

type keeper struct {
	config Config
	*Authority
	stop context.CancelFunc // nil: it is down
	done chan struct{}
}

// newKeyCluster starts n members; the first has created the CA.
func newKeyCluster(t *testing.T, n int) *keyCluster {
	t.Helper()
	f := &keyCluster{t: t, ledger: ledgertest.New(), members: make(map[uint64]*keeper), here: make(map[uint64]*Authority)}
	for id := range uint64(n) {
		f.listed = append(f.listed, id+1)
	}
	for _, id := range f.listed {
		c := testConfig(t)
		c.MemberID, c.Name, c.Ledger, c.Replica = id, fmt.Sprint("member", id), f.ledger, f.ledger.Replica()
		c.Members = f.list
		c.FetchClusterKey = func(ctx context.Context, r ClusterKeyRequest) ([]byte, error) { return f.fetch(ctx, id, r) }
		if id > 1 {
			copyFile(t, keyFile(f.members[1].config), keyFile(c))
		}
		f.members[id] = &keeper{config: c}
		f.start(id)
	}
	synctest.Wait()
	return f
}

func (f *keyCluster) start(id uint64) *Authority {
	f.t.Helper()
	m := f.members[id]
	m.Authority = open(f.t, m.config)
	f.responses(id, m.Authority)
	ctx, stop := context.WithCancel(f.t.Context())
	m.stop, m.done = stop, make(chan struct{})
	go func() {
		defer close(m.done)
		_ = m.Run(ctx) // returns nil
	}()
	f.t.Cleanup(func() { f.end(id) })
	return m.Authority
}

func (f *keyCluster) end(id uint64) {
	if m := f.members[id]; m.stop != nil {
		f.responses(id, nil)
		m.stop()
		<-m.done
		m.stop = nil
	}
}

func (f *keyCluster) fetch(ctx context.Context, by uint64, r ClusterKeyRequest) ([]byte, error) {
	var all []error
	for _, id := range f.list() {
		f.mu.Lock()
		a := f.here[id]
		f.mu.Unlock()
		if id != by && a != nil {
			sealed, err := a.ShareClusterKey(ctx, by, r)
			if err == nil {
				return sealed, nil
			}
			all = append(all, err)
		}
	}
	return nil, errors.Join(append(all, errors.New("nobody answers"))...)
}

// wantKey checks that a member, also after a restart, has only that key and can
// issue certificates.
func (f *keyCluster) wantKey(a *Authority, key string) {
	f.t.Helper()
	if ids := a.config.keyStore.Ring().IDs(); !slices.Equal(ids, []string{key}) {
		f.t.Errorf("member %d has the keys %v, want only %s", a.config.MemberID, ids, key)
	}
	if sealed := a.ClusterKeyStatus().Key; sealed != key {
		f.t.Errorf("member %d has a CA sealed with %s, want %s", a.config.MemberID, sealed, key)
	}
	if err := issues(f.t, a); err != nil {
		f.t.Errorf("member %d: %v", a.config.MemberID, err)
	}
	again := a.config
	again.Offline, again.Registerer = true, nil
	if err := issues(f.t, open(f.t, again)); err != nil {
		f.t.Errorf("member %d, started again: %v", a.config.MemberID, err)
	}
}

func TestClusterKeyRotation_ReachesAllMembersAndDeletesTheOldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		first := f.members[1].ClusterKeyStatus().Key
		root := f.members[1].Bundle()
		for _, by := range []uint64{2, 3, 2} {
			before := f.members[1].ClusterKeyStatus().Key
			r, err := f.members[by].RotateClusterKey(t.Context(), time.Minute)
			if err != nil || !r.Sealed || len(r.Missing) != 0 || r.Old != before || r.New == before {
				t.Fatalf("%+v, %v", r, err)
			}
			pass(time.Second)
			for _, m := range f.members {
				f.wantKey(m.Authority, r.New)
				if s := m.ClusterKeyStatus(); s.Next != "" || s.Previous != "" || s.Missing != nil {
					t.Errorf("the rotation has not ended: %+v", s)
				}
			}
		}
		if f.members[1].ClusterKeyStatus().Key == first || !bytes.Equal(root, f.members[1].Bundle()) {
			t.Error("the key is unchanged, or the CA has changed")
		}
	})
}

func TestClusterKeyRotation_ReachesAnAbsentMemberWhenItReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		f.end(3)
		r, err := f.members[1].RotateClusterKey(t.Context(), time.Minute)
		if err != nil || !r.Sealed || !slices.Equal(r.Missing, []uint64{3}) {
			t.Fatalf("%+v, %v", r, err)
		}
		pass(time.Minute)
		if s := f.members[2].ClusterKeyStatus(); s.Previous != r.Old || !slices.Equal(s.Missing, []uint64{3}) {
			t.Errorf("%+v", s)
		}
		if _, err := f.members[2].RotateClusterKey(t.Context(), time.Minute); !errors.Is(err, ErrClusterKeyRotation) {
			t.Errorf("another rotation: %v, want ErrKeyRotation", err)
		}
		f.start(3)
		pass(time.Minute)
		for _, m := range f.members {
			f.wantKey(m.Authority, r.New)
		}
	})
}

func TestClusterKeyRotation_DoesNotWaitForARemovedMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		f.end(3)
		r, err := f.members[1].RotateClusterKey(t.Context(), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		f.forget(3)
		pass(2 * time.Minute)
		f.wantKey(f.members[1].Authority, r.New)
		f.wantKey(f.members[2].Authority, r.New)
	})
}

func TestClusterKeyRotation_ChangesNothingWithoutAMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		f.end(2)
		f.end(3)
		before := f.members[1].ClusterKeyStatus().Key
		r, err := f.members[1].RotateClusterKey(t.Context(), time.Minute)
		if !errors.Is(err, ErrClusterKeyRotation) || r.Sealed {
			t.Fatalf("%+v, %v", r, err)
		}
		if now := f.members[1].ClusterKeyStatus(); now.Key != before || now.Next != r.New {
			t.Errorf("%+v", now)
		}
		f.start(2)
		pass(time.Minute)
		again, err := f.members[2].RotateClusterKey(t.Context(), time.Second)
		if err != nil || again.New != r.New || !again.Sealed {
			t.Fatalf("%+v, %v", again, err)
		}
		f.start(3)
		pass(time.Minute)
		for _, m := range f.members {
			f.wantKey(m.Authority, r.New)
		}
	})
}

// Wherever a rotation is interrupted, at any call to the ledger and before or after
// it took effect, all members can start with the keys that they have and continue
// it.
func TestClusterKeyRotation_ContinuesAfterAnInterruptionAnywhere(t *testing.T) {
	calls := rotateInterrupted(t, 0, false) // without an interruption
	if calls < 10 {
		t.Fatalf("a rotation makes %d calls", calls)
	}
	for _, after := range []bool{false, true} {
		for cut := 1; cut <= calls; cut++ {
			rotateInterrupted(t, cut, after)
			if t.Failed() {
				t.Fatalf("interrupted at call %d, after it took effect: %v", cut, after)
			}
		}
	}
}

// rotateInterrupted fails the n-th call of a rotation, restarts all members and
// rotates again. It returns the number of calls.
func rotateInterrupted(t *testing.T, n int, after bool) (calls int) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		pass(time.Second)
		f.ledger.Lock()
		before := f.ledger.Calls
		if n > 0 {
			f.ledger.FailAt, f.ledger.FailAfter = before+n, after
		}
		f.ledger.Unlock()
		_, _ = f.members[1].RotateClusterKey(t.Context(), time.Minute) // interrupted or not
		f.ledger.Lock()
		calls = f.ledger.Calls - before
		f.ledger.Unlock()
		for _, id := range f.listed {
			f.end(id)
		}
		f.ledger.Lock()
		f.ledger.FailAt = 0
		f.ledger.Unlock()
		for _, id := range f.listed {
			c := f.members[id].config
			c.Offline = true
			if err := issues(t, open(t, c)); err != nil {
				t.Errorf("member %d: %v", id, err)
			}
			f.start(id)
		}
		pass(time.Minute)
		r, err := f.members[2].RotateClusterKey(t.Context(), time.Minute)
		if err != nil || !r.Sealed {
			t.Fatalf("%+v, %v", r, err)
		}
		pass(time.Minute)
		for _, m := range f.members {
			f.wantKey(m.Authority, r.New)
		}
	})
	return calls
}

// Afterwards nothing in the ledger is sealed with the old key.
func TestClusterKeyRotation_ResealsEveryKey(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	old := a.config.keyStore.Ring()[0]
	if _, err := a.RotateClusterKey(t.Context(), time.Second); err != nil {
		t.Fatal(err)
	}
	found := 0
	for at, value := range c.Ledger.(*ledgertest.Memory).Values {
		var fields map[string]any
		if json.Unmarshal(value, &fields) != nil {
			continue
		}
		raw, err := json.Marshal(deepDecode(fields))
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(raw, []byte("01"+old.ID())) {
			t.Errorf("%q contains data that the old key opens", at)
		}
		if bytes.Contains(raw, []byte("01"+a.ClusterKeyStatus().Key)) {
			found++
		}
	}
	if found != 1 {
		t.Errorf("%d items contain data sealed with the new key, want the CA", found)
	}
}

// deepDecode replaces base64 by hexadecimal in a JSON value.
func deepDecode(v any) any {
	switch v := v.(type) {
	case map[string]any:
		for k, each := range v {
			v[k] = deepDecode(each)
		}
	case []any:
		for i, each := range v {
			v[i] = deepDecode(each)
		}
	case string:
		if raw, err := base64.StdEncoding.DecodeString(v); err == nil {
			return hex.EncodeToString(raw)
		}
	}
	return v
}

func TestClusterKeyRotation_PostponesAJoinAtAMemberThatLacksTheNewKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		j := join(t, createToken(t, f.members[1].Authority, TokenRequest{}))
		f.end(3) // it serves, but fetches no key
		if _, err := f.members[1].RotateClusterKey(t.Context(), time.Second); err != nil {
			t.Fatal(err)
		}
		if _, err := f.members[3].Admit(t.Context(), ask(t, j), 4); !errors.Is(err, ErrClusterKeyPending) || !errors.Is(err, ErrClusterKey) {
			t.Errorf("%v, want ErrClusterKeyPending and ErrClusterKey", err)
		}
		if _, err := j.checkAdmission(admit(t, f.members[2].Authority, j, 5)); err != nil {
			t.Errorf("at another member: %v", err)
		}
	})
}

func TestClusterKeyRotation_GivesTheNewKeyToAMachineThatIsBeingAdmitted(t *testing.T) {
	c := configWithReplica(t)
	between := &hookLedger{Ledger: c.Ledger}
	c.Ledger, c.Members = between, func() []uint64 { return []uint64{c.MemberID} }
	a := open(t, c)
	j := join(t, createToken(t, a, TokenRequest{}))
	var rotation ClusterKeyRotation
	between.happens = func() {
		var err error
		rotation, err = a.RotateClusterKey(t.Context(), time.Minute)
		if err != nil {
			t.Error(err)
		}
	}
	if _, err := j.checkAdmission(admit(t, a, j, 4)); err != nil || !rotation.Sealed {
		t.Errorf("after the rotation %+v: %v", rotation, err)
	}
}

// The member's own copy of the CA still names the old key, which all members have.
func TestClusterKeyRotation_IsNotFinishedByAMemberThatFailsToFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		f.end(3)
		r, err := f.members[1].RotateClusterKey(t.Context(), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		c, reachable := &f.members[3].config, time.Now().Add(time.Minute)
		fetch := c.FetchClusterKey
		c.Offline, c.Registerer = true, nil
		c.FetchClusterKey = func(ctx context.Context, r ClusterKeyRequest) ([]byte, error) {
			if time.Now().Before(reachable) {
				return nil, errors.New("connection reset")
			}
			return fetch(ctx, r)
		}
		f.start(3)
		pass(time.Second)
		if s := f.members[3].ClusterKeyStatus(); !slices.Equal(s.Missing, []uint64{3}) {
			t.Errorf("%+v, want that the member misses the key", s)
		}
		pass(5 * time.Minute)
		for _, m := range f.members {
			f.wantKey(m.Authority, r.New)
		}
	})
}

// rotateAfterAdmission returns the configuration of a machine that has only the old key.
func (f *keyCluster) rotateAfterAdmission(member uint64) (Config, ClusterKeyRotation) {
	f.t.Helper()
	a := f.members[1].Authority
	j := join(f.t, createToken(f.t, a, TokenRequest{}))
	m := admit(f.t, a, j, member)
	if err := j.Accept(m); err != nil {
		f.t.Fatal(err)
	}
	r, err := a.RotateClusterKey(f.t.Context(), time.Minute)
	if err != nil {
		f.t.Fatal(err)
	}
	pass(time.Minute)
	c := newcomer(a, j, m)
	c.Registerer = nil
	c.FetchClusterKey = func(ctx context.Context, r ClusterKeyRequest) ([]byte, error) { return f.fetch(ctx, member, r) }
	return c, r
}

func TestClusterKeyRotation_ReachesAMachineThatWasAdmittedBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		c, r := f.rotateAfterAdmission(4)
		if _, err := f.members[2].RotateClusterKey(t.Context(), time.Minute); !errors.Is(err, ErrClusterKeyRotation) {
			t.Errorf("another rotation: %v, want ErrClusterKeyRotation", err)
		}
		f.mu.Lock()
		f.listed = append(f.listed, 4)
		f.mu.Unlock()
		f.members[4] = &keeper{config: c}
		f.start(4)
		pass(time.Minute)
		for _, m := range f.members {
			f.wantKey(m.Authority, r.New)
		}
	})
}

func TestClusterKeyRotation_WaitsForAnAdmittedMachineUntilItsTokenExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		_, r := f.rotateAfterAdmission(4)
		if s := f.members[2].ClusterKeyStatus(); s.Previous != r.Old {
			t.Errorf("the rotation has ended: %+v", s)
		}
		pass(2 * time.Hour)
		for _, m := range f.members {
			f.wantKey(m.Authority, r.New)
		}
	})
}

func TestClusterKeyRotation_UnlockRescuesAMachineThatStartsTooLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 3)
		c, r := f.rotateAfterAdmission(4)
		pass(2 * time.Hour)
		f.members[4] = &keeper{config: c}
		late := f.start(4)
		export, _, err := f.members[1].ExportClusterKey(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := late.Unlock(t.Context(), export); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		f.wantKey(late, r.New)
	})
}
