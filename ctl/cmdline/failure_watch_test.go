// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestOfWatch_ReportsACompactionOnlyWithoutAnotherReason(t *testing.T) {
	r := &clientv3.WatchResponse{Canceled: true, CompactRevision: 7}
	if err := OfWatch(r); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Errorf("a compaction: %v", err)
	}
	r.CancelReason = "cleat: raise memory-bytes"
	if err := OfWatch(r); err == nil || err.Error() != r.CancelReason {
		t.Errorf("another reason: %v", err)
	}
}

func TestOfWatch_TypesADenial(t *testing.T) {
	denied := &clientv3.WatchResponse{Canceled: true, CancelReason: rpctypes.ErrGRPCPermissionDenied.Error()}
	if err := OfWatch(denied); !IsDenied(err) {
		t.Errorf("got %v", err)
	}
}
