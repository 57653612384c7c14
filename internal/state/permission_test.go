// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
)

// Each batch revokes a permission and then puts a secret, while alice reads.
// She must never see a secret.
func TestPermission_ReadersNeverSeeKeysWithOldRules(t *testing.T) {
	m := newAuthMachine(t)
	const rounds = 200
	done := make(chan struct{})
	var readers sync.WaitGroup
	look := func(read func(Identity) (seen []byte, err error)) {
		readers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				seen, err := read(Identity{Name: "alice", Revision: m.Rules().Revision})
				if bytes.Contains(seen, []byte("secret")) {
					t.Error("a secret was seen")
					return
				}
				if err != nil && !errors.Is(err, auth.ErrDenied) && !errors.Is(err, auth.ErrOldRevision) {
					t.Error(err)
					return
				}
			}
		})
	}
	look(func(id Identity) ([]byte, error) {
		r, err := m.Range(id, &pb.RangeRequest{Key: []byte("a")}, nil)
		return encodeRange(r), err
	})
	look(func(id Identity) ([]byte, error) {
		r, err := m.Txn(id, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a")}}}}}, nil)
		return r.Payload, err
	})
	for i := range rounds {
		mustApply(t, m, m.AppliedIndex()+1,
			AuthCommand(administrator, &pb.AuthRoleRevokePermissionRequest{Role: "writer", Key: []byte("a"), RangeEnd: []byte("b")}),
			put("a", fmt.Sprint("secret ", i)))
		mustApply(t, m, m.AppliedIndex()+1, put("a", "public"), AuthCommand(administrator, granted("a", "b")))
	}
	close(done)
	readers.Wait()
}

// Between a commit and the new rules no reader checks permissions.
func TestPermission_ReadersWaitForARulesChange(t *testing.T) {
	m := newAuthMachine(t)
	alice := Identity{Name: "alice", Revision: m.Rules().Revision}
	next, err := m.Rules().RevokePermission(discard{}, "writer", []byte("a"), []byte("b"))
	if err != nil {
		t.Fatal(err)
	}
	settle := m.beginRulesChange()
	response := make(chan error, 1)
	go func() {
		_, err := m.Range(alice, &pb.RangeRequest{Key: []byte("a")}, nil)
		response <- err
	}()
	b := m.Store().NewBatch()
	secret := b.Begin()
	secret.Put([]byte("a"), []byte("secret"), 0)
	secret.End()
	if err := b.Commit(m.AppliedIndex() + 1); err != nil {
		t.Fatal(err)
	}
	b.Close()
	select {
	case err := <-response:
		t.Errorf("returned %v before the new rules", err)
	default:
	}
	settle(&activeRules{Rules: next, revocations: m.rules.Load().revocations})
	if err := <-response; !errors.Is(err, auth.ErrOldRevision) {
		t.Errorf("returned %v", err)
	}
}

// discard ignores all records.
type discard struct{}

func (discard) Set(_, _ []byte) {}

func (discard) Delete([]byte) {}

// A running stream ends when its reader's permissions may have changed.
func TestPermission_StreamEndsWhenItIsRevoked(t *testing.T) {
	m := newAuthMachine(t)
	var puts [][]byte
	for i := range 100 {
		puts = append(puts, put(fmt.Sprint("a", i), "1"))
	}
	mustApply(t, m, m.AppliedIndex()+1, puts...)
	alice := Identity{Name: "alice", Revision: m.Rules().Revision}
	for _, id := range []Identity{alice, administrator} {
		chunks := 0
		err := m.Stream(id, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}, nil, func(kv.Result) error {
			chunks++
			if chunks == 1 {
				command(t, m, granted("x", ""))
			}
			return nil
		})
		if want := (id == alice); chunks == 0 || errors.Is(err, auth.ErrOldRevision) != want || err != nil && !want {
			t.Errorf("%+v: %v after %d chunks", id, err, chunks)
		}
	}
}

func keysOf(m *Machine, id Identity, lease int64) error {
	_, err := m.LeaseKeys(id, lease)
	return err
}

// countingSeeker counts seeks.
type countingSeeker struct {
	leaseSeeker
	seeks *int
}

func (c countingSeeker) First(from, to []byte) ([]byte, error) {
	*c.seeks++
	return c.leaseSeeker.First(from, to)
}

func TestPermission_CostDoesNotGrowWithTheKeysOfALease(t *testing.T) {
	for _, id := range []int64{1, -1, math.MaxInt64} {
		m := newAuthMachine(t)
		alice := Identity{Name: "alice", Revision: m.Rules().Revision}
		attach := func(by Identity, key string, lease int64) []byte {
			return PutCommand(by, &pb.PutRequest{Key: []byte(key), Lease: lease})
		}
		for _, neighbor := range []int64{id - 1, id + 1} {
			if neighbor != 0 {
				mustApply(t, m, m.AppliedIndex()+1, LeaseGrantCommand(administrator, &pb.LeaseGrantRequest{ID: neighbor, TTL: 10}),
					attach(administrator, fmt.Sprint("z", neighbor), neighbor))
			}
		}
		mustApply(t, m, m.AppliedIndex()+1, LeaseGrantCommand(alice, &pb.LeaseGrantRequest{ID: id, TTL: 10}))
		steps := func(from, to int) uint64 {
			var puts [][]byte
			for i := from; i < to; i++ {
				puts = append(puts, attach(alice, fmt.Sprint("a", i), id))
			}
			before := m.Store().BatchSteps()
			for _, result := range mustApply(t, m, m.AppliedIndex()+1, puts...) {
				if _, err := ParseResult(result); err != nil {
					t.Fatalf("lease %d: %v", id, err)
				}
			}
			return m.Store().BatchSteps() - before
		}
		first, _, later := steps(0, 50), steps(50, 500), steps(500, 550)
		if later > first {
			t.Errorf("lease %d: 50 puts take %d steps at first, and %d with 500 keys", id, first, later)
		}
		mustApply(t, m, m.AppliedIndex()+1, attach(administrator, "\xff\xff", id))
		if err := m.MayRenew(alice, id); !errors.Is(err, auth.ErrDenied) {
			t.Errorf("lease %d with another user's key: %v", id, err)
		}
	}
}

func TestPermission_TransactionChecksEachLeaseOnce(t *testing.T) {
	m := newAuthMachine(t)
	mustApply(t, m, m.AppliedIndex()+1, LeaseGrantCommand(administrator, &pb.LeaseGrantRequest{ID: 1, TTL: 10}),
		LeaseGrantCommand(administrator, &pb.LeaseGrantRequest{ID: 2, TTL: 10}),
		PutCommand(administrator, &pb.PutRequest{Key: []byte("a"), Lease: 1}), PutCommand(administrator, &pb.PutRequest{Key: []byte("b"), Lease: 2}))
	puts := func(lease int64) (ops []*pb.RequestOp) {
		for range 10 {
			ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a"), Lease: lease}}})
		}
		return ops
	}
	nested := func(ops []*pb.RequestOp) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}}
	}
	scans := 0
	p := authorizer{
		rules: m.Rules(), caller: auth.Caller{Name: "alice", Revision: m.Rules().Revision},
		leases: m.leases, keys: countingSeeker{leaseSeeker{m.store}, &scans},
	}
	const gaps = 2 // before and after her keys
	if err := p.txn(&pb.TxnRequest{Success: append(puts(1), nested(puts(1))), Failure: puts(1)}); err != nil || scans != gaps {
		t.Errorf("her own lease: %d scans, %v", scans, err)
	}
	if err := p.txn(&pb.TxnRequest{Success: append(puts(1), nested(puts(2)))}); !errors.Is(err, auth.ErrDenied) || scans != 3*gaps {
		t.Errorf("another user's lease: %d scans, %v", scans, err)
	}
}

func list(m *Machine, id Identity) error {
	_, err := m.ListLeases(id)
	return err
}

// Another user's key is attached to and detached from alice's lease while she
// asks for its keys. She must see only her own.
func TestPermission_LeaseKeysNeverIncludeUnreadableKeys(t *testing.T) {
	m := newAuthMachine(t)
	mustApply(t, m, m.AppliedIndex()+1, LeaseGrantCommand(administrator, &pb.LeaseGrantRequest{ID: 1, TTL: 10}),
		PutCommand(administrator, &pb.PutRequest{Key: []byte("a"), Lease: 1}))
	alice := Identity{Name: "alice", Revision: m.Rules().Revision}
	done := make(chan struct{})
	var asking sync.WaitGroup
	asking.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
			}
			keys, err := m.LeaseKeys(alice, 1)
			if len(keys) > 1 || err != nil && !errors.Is(err, auth.ErrDenied) {
				t.Errorf("%q, %v", keys, err)
				return
			}
		}
	})
	for range 2000 {
		for _, lease := range []int64{1, 0} {
			mustApply(t, m, m.AppliedIndex()+1, PutCommand(administrator, &pb.PutRequest{Key: []byte("secret"), Lease: lease}))
		}
	}
	close(done)
	asking.Wait()
}

func TestPermission_OfLeasesFollowsTheirKeys(t *testing.T) {
	m := newAuthMachine(t)
	mustApply(t, m, m.AppliedIndex()+1,
		LeaseGrantCommand(administrator, &pb.LeaseGrantRequest{ID: 1, TTL: 10}), LeaseGrantCommand(administrator, &pb.LeaseGrantRequest{ID: 2, TTL: 10}),
		PutCommand(administrator, &pb.PutRequest{Key: []byte("a"), Lease: 1}), PutCommand(administrator, &pb.PutRequest{Key: []byte("b"), Lease: 2}))
	alice := Identity{Name: "alice", Revision: m.Rules().Revision}
	for name, c := range map[string]struct{ got, want error }{
		"renews her own":          {m.MayRenew(alice, 1), nil},
		"renews another's":        {m.MayRenew(alice, 2), auth.ErrDenied},
		"renews a missing one":    {m.MayRenew(alice, 3), nil},
		"renews without a name":   {m.MayRenew(Identity{}, 1), auth.ErrUserEmpty},
		"reads her own":           {keysOf(m, alice, 1), nil},
		"reads another's":         {keysOf(m, alice, 2), auth.ErrDenied},
		"lists":                   {list(m, alice), auth.ErrDenied},
		"the administrator lists": {list(m, administrator), nil},
		"watches her own":         {m.MayWatch(alice, []byte("a"), []byte("b")), nil},
		"watches all":             {m.MayWatch(alice, []byte{0}, []byte{0}), auth.ErrDenied},
	} {
		if !errors.Is(c.got, c.want) {
			t.Errorf("%s: %v, want %v", name, c.got, c.want)
		}
	}
}
