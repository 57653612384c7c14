// SPDX-License-Identifier: Apache-2.0

package standin

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/reason"
)

// refusal is the response to a call that the stand-in does not serve.
func (s *StandIn) refusal(code codes.Code) *status.Status {
	return status.Convert(reason.Error(code, reason.MemberCorrupt, "this member is "+s.StatusText()))
}

// refuseUnimplemented returns the function for partial.Register that replaces the error of a method
// which the stand-in lacks. The code must never stay Unimplemented: other members take that for the
// consent of an older version, and would go ahead with what they have asked about.
func (s *StandIn) refuseUnimplemented(code codes.Code) func(error) error {
	return func(err error) error {
		if status.Code(err) != codes.Unimplemented {
			return err
		}
		return s.refusal(code).Err()
	}
}
