// SPDX-License-Identifier: Apache-2.0

// Package rpcerror classifies the errors that gRPC clients get.
package rpcerror

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Code is status.Code, except that every timeout is DeadlineExceeded. A server resets a
// stream at the deadline by its own clock. If that runs faster than the client's, as it
// does while NTP corrects it, gRPC reports the reset as Canceled.
func Code(err error) codes.Code {
	code := status.Code(err)
	if code == codes.Canceled && strings.Contains(err.Error(), "RST_STREAM") {
		return codes.DeadlineExceeded
	}
	return code
}

// Unserved reports whether a request has failed without a decision of the server, so that
// another server, or the same one later, may succeed.
func Unserved(err error) bool {
	code := Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded
}

// TooLarge reports whether gRPC, on either side, has refused a message for its size. Only
// the text distinguishes that from a quota or from load shedding.
func TooLarge(err error) bool {
	return status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max")
}
