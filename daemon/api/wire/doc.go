// SPDX-License-Identifier: Apache-2.0

// Package wire encodes etcd's responses around the records and replies that kv and
// state return in protobuf's wire format, without decoding them. Its [Codec] passes
// the result to gRPC.
//
// The invariant: a buffer is recycled only if nothing else refers to it. Records that
// the store's cache may share are never recycled.
//
// Neighbours: api's handlers call the [Encoder]; admission provides the buffer pools
// that learn when a response has been sent.
package wire
