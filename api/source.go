// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"time"

	"github.com/cleatd/cleat/admin"
)

// sourceService gives a second site what etcd's API lacks. A snapshot has the same, but is too
// large to be fetched for each revocation.
const sourceService = "cleat.admin.v1.Source"

// outsideRevocations is the bucket in which package pki records them.
const outsideRevocations = "pki/revoked-outside"

type sourceServer struct {
	*replica
}

func (s *sourceServer) describe(d *description) {
	unary(d, "Revocations", adminOnly(s.revocations))
}

func (s *sourceServer) revocations(ctx context.Context, c call, r *admin.SourceRevocationsRequest) (any, error) {
	id, err := s.reader(ctx, c, false)
	if err != nil {
		return nil, err
	}
	if err := c.checkAdmin(id); err != nil { // again, by the present rules
		return nil, err
	}
	items, err := s.machine.LedgerList(time.Time{}, outsideRevocations, nil) // whatever the clock shows
	if err != nil {
		return nil, err
	}
	digest, reply := sha256.New(), new(admin.SourceRevocationsResponse)
	for _, item := range items {
		digest.Write(item.Key)
		reply.Records = append(reply.Records, item.Value)
	}
	reply.Digest = digest.Sum(nil)
	if bytes.Equal(reply.Digest, r.Known) {
		reply.Records = nil
	}
	return reply, nil
}
