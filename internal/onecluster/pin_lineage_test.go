// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"context"
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestRun_RepeatsWorkOnceAfterAnAcceptedChange(t *testing.T) {
	from := func(cluster uint64) any { return &pb.RangeResponse{Header: &pb.ResponseHeader{ClusterId: cluster}} }
	for failures, want := range map[int]error{2: nil, 3: ChangedError{From: 1, To: 2}} {
		p := NewPin()
		if err := p.check(from(1)); err != nil {
			t.Fatal(err)
		}
		calls, change := 0, p.check(from(2))
		err := p.Run(t.Context(), nil, SharesHistory, func(context.Context) error {
			calls++
			if calls > failures {
				return nil
			}
			return fmt.Errorf("watch: %w", change)
		})
		if !errors.Is(err, want) || calls != 3 {
			t.Errorf("after %d failures: %v in %d calls, want %v in 3", failures, err, calls, want)
		}
	}
}
