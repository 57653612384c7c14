// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// copyRevocations adds the source's revocations of outside certificates, unless their digest
// is the known one. It returns their digest. etcd has none, and an older cleat has them only
// in its snapshots.
func (f *Follower) copyRevocations(ctx context.Context, known []byte) (digest []byte, err error) {
	there, err := f.sourceRevocations(ctx, known)
	if status.Code(err) == codes.Unimplemented {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("ask the source for its revocations: %w", err)
	}
	if len(there.Records) > 0 {
		_, err = f.send(ctx, &admin.ReplayRequest{Revocations: there.Records})
	}
	if err != nil {
		return nil, err
	}
	return there.Digest, nil
}

func (f *Follower) sourceRevocations(ctx context.Context, known []byte) (*admin.SourceRevocationsResponse, error) {
	return admin.NewSourceClient(f.sourceConn()).Revocations(ctx, &admin.SourceRevocationsRequest{Known: known})
}

// revocationsNeedSnapshot reports whether the source is an older cleat, while this cluster
// trusts an outside CA.
func (f *Follower) revocationsNeedSnapshot(ctx context.Context) bool {
	_, err := f.sourceRevocations(ctx, nil)
	if status.Code(err) != codes.Unimplemented {
		return false // copyRevocations reports a failure
	}
	here, err := admin.NewAdminClient(f.hereConn()).Status(ctx, &admin.StatusRequest{})
	if err == nil && here.Trust == "" {
		return false
	}
	_, err = admin.NewAdminClient(f.sourceConn()).Status(ctx, &admin.StatusRequest{})
	return status.Code(err) != codes.Unimplemented
}
