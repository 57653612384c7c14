// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// A change of limits raises the auth revision, so they arrive in a snapshot like users and roles.
// But a cluster before data format 13 leaves them out, and still takes that revision. It must
// load another snapshot when its format has risen.

// lacksLimits reports whether the source has limits, and this cluster has none although it could.
// It warns once if this cluster cannot have any.
func (f *Follower) lacksLimits(ctx context.Context) (bool, error) {
	there, err := f.sourceLimits(ctx, nil)
	if there.GetCount() == 0 {
		return false, err
	}
	here, err := admin.NewSourceClient(f.hereConn()).Limits(ctx, new(admin.SourceLimitsRequest))
	if status.Code(err) == codes.Unimplemented {
		f.warnOfLimits.Do(func() {
			f.warn("the source has limits, which this cluster's data format lacks: upgrade all its members " +
				"before a take-over, or apply the access file again afterwards")
		})
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("ask this cluster for its limits: %w", err)
	}
	return here.Count == 0, nil
}

// compareLimits returns errNeedsSnapshot if this cluster lacks the source's limits.
func (f *Follower) compareLimits(ctx context.Context) error {
	if lacks, err := f.lacksLimits(ctx); !lacks {
		return err
	}
	f.Report("This cluster lacks the source's limits; loading a snapshot")
	return errNeedsSnapshot
}

// sourceLimits returns nil for etcd, and for a cluster before data format 13.
func (f *Follower) sourceLimits(ctx context.Context, leases []int64) (*admin.SourceLimitsResponse, error) {
	there, err := admin.NewSourceClient(f.sourceConn()).Limits(ctx, &admin.SourceLimitsRequest{Leases: leases})
	if status.Code(err) == codes.Unimplemented {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("ask the source for its limits and the owners of its leases: %w", err)
	}
	return there, nil
}

// maxOwnersAsked keeps a request within the 1,024 numbers that a member accepts in a list. It
// counts each byte of a packed list, and an ID takes up to ten.
const maxOwnersAsked = 100

// sourceOwners returns the owner of each lease, or none if the source stores no owners.
func (f *Follower) sourceOwners(ctx context.Context, leases []int64) (owners [][]byte, _ error) {
	for part := range slices.Chunk(leases, maxOwnersAsked) {
		there, err := f.sourceLimits(ctx, part)
		if len(there.GetOwners()) != len(part) {
			return nil, err
		}
		owners = append(owners, there.Owners...)
	}
	return owners, nil
}
