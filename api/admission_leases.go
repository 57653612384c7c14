// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/state"
)

const (
	// leaseBytes is the memory of a lease in the table and in the leader's keeper.
	leaseBytes = 256
	// listedLeaseBytes is the memory that sorting and encoding a list takes for each.
	listedLeaseBytes = 192
)

var errTooManyLeases = status.Error(codes.ResourceExhausted,
	"cleat: this member has no memory for more leases: revoke some, share one between keys, or raise memory-bytes")

// admitGrant refuses a lease beyond the limit, except the local administrator's.
// Grants in flight can exceed it.
func (s *Server) admitGrant(id state.Identity) error {
	if id.Root || int64(s.config.Machine.Leases().Len()) < s.admission.maxLeases.Load() {
		return nil
	}
	s.admission.shed.count(shedLeases)
	return errTooManyLeases
}

// readList admits a response that lists leases or their keys as a read. list calls
// reserve before it takes memory, and returns the response without its header.
func (s *Server) readList(ctx context.Context, c call, list func(reserve func(bytes int) error) (proto.Message, error)) (any, error) {
	var reply state.Reply
	reserved, err := s.admission.read(ctx, c.caller.usage, func(step func(int) error) (int, error) {
		response, err := list(step)
		if err == nil {
			reply.Payload, err = proto.Marshal(response)
		}
		return len(reply.Payload), err
	})
	if err != nil {
		return nil, err
	}
	if reply.Revision = s.revision(); reserved == nil {
		return s.encode.Reply(reply), nil
	}
	return adjusted(reserved, s.encode.SharedReply(reply, reserved)), nil
}
