// SPDX-License-Identifier: Apache-2.0

package undo

import (
	"context"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// failing is a client whose transactions fail.
type failing struct {
	Client
	err error
}

func (f failing) Txn(context.Context) clientv3.Txn       { return f }
func (f failing) If(...clientv3.Cmp) clientv3.Txn        { return f }
func (f failing) Then(...clientv3.Op) clientv3.Txn       { return f }
func (f failing) Else(...clientv3.Op) clientv3.Txn       { return f }
func (f failing) Commit() (*clientv3.TxnResponse, error) { return nil, f.err }

func TestApply_TellsARefusalFromAnUnknownOutcome(t *testing.T) {
	for cause, want := range map[error]int{rpctypes.ErrPermissionDenied: 0, context.DeadlineExceeded: 2} {
		u := Undo{Client: failing{err: cause}}
		d := &Difference{Changes: []Change{{Key: "a", Seen: 2}, {Key: "b", Seen: 3}}}
		done, err := u.Apply(t.Context(), d, DefaultMaxOps, false)
		if err == nil || done.Keys != 0 || done.Unknown != want {
			t.Errorf("%v: got %+v and %v, want %d unknown keys", cause, done, err, want)
		}
	}
}
