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
// is the known one. It returns their digest. etcd has none.
func (f *Follower) copyRevocations(ctx context.Context, known []byte) (digest []byte, err error) {
	there, err := admin.NewSourceClient(f.sourceConn()).Revocations(ctx, &admin.SourceRevocationsRequest{Known: known})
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
