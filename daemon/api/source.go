// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
)

// sourceService gives a second site and other long-running commands what etcd's API lacks. A
// snapshot has the same data, but is too large to fetch for this purpose.
const sourceService = "cleat.admin.v1.Source"

// outsideRevocations is the bucket of the ledger in which package pki records the revoked
// certificates of outside CAs.
const outsideRevocations = "pki/revoked-outside"

type sourceServer struct {
	*replica
}

func (s *sourceServer) describe(d *description) {
	unary(d, "Revocations", adminOnly(s.revocations))
	unary(d, "Lineage", s.lineage)
	unary(d, "Limits", adminOnly(s.countLimits))
	unary(d, "Fence", logged(d.log, s.fence))
}

func (s *sourceServer) lineage(ctx context.Context, c call, _ *admin.LineageRequest) (any, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return nil, err
	}
	if _, err := c.requireUser(ctx); err != nil {
		return nil, err
	}
	view, err := s.machine.View()
	if err != nil {
		return nil, err
	}
	defer view.Close() // it was only read
	lineage, err := view.Lineage()
	if err != nil {
		return nil, err
	}
	response := &admin.LineageResponse{ClusterId: s.encode.Header(0).ClusterId}
	for _, cluster := range slices.Sorted(maps.Keys(lineage)) {
		response.Histories = append(response.Histories, &admin.KeptHistory{ClusterId: cluster, Revision: lineage[cluster]})
	}
	return response, nil
}

func (s *sourceServer) revocations(ctx context.Context, c call, r *admin.SourceRevocationsRequest) (any, error) {
	if _, err := s.reader(ctx, c, false); err != nil {
		return nil, err
	}
	if err := c.checkAdmin(); err != nil { // again, by the present rules
		return nil, err
	}
	items, err := s.machine.LedgerList(time.Time{}, outsideRevocations, nil) // whatever the clock shows
	if err != nil {
		return nil, err
	}
	digest, response := sha256.New(), new(admin.SourceRevocationsResponse)
	for _, item := range items {
		digest.Write(item.Key)
		response.Records = append(response.Records, item.Value)
	}
	response.Digest = digest.Sum(nil)
	if bytes.Equal(response.Digest, r.Known) {
		response.Records = nil
	}
	return response, nil
}

func (s *sourceServer) countLimits(ctx context.Context, c call, r *admin.SourceLimitsRequest) (any, error) {
	if _, err := s.reader(ctx, c, false); err != nil {
		return nil, err
	}
	if err := c.checkAdmin(); err != nil { // again, by the present rules
		return nil, err
	}
	if s.machine.Format() < state.AccessFormat {
		return nil, status.Errorf(codes.Unimplemented, "cleat: limits need data format %d", state.AccessFormat)
	}
	limits := s.machine.Rules().Limits
	response := &admin.SourceLimitsResponse{Count: int64(len(limits.Rates) + len(limits.Quotas))}
	for _, id := range r.Leases {
		l, _ := s.machine.Leases().Lookup(id)
		response.Owners = append(response.Owners, []byte(l.Owner))
	}
	return response, nil
}
