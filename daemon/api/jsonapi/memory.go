// SPDX-License-Identifier: Apache-2.0

package jsonapi

import "bytes"

const (
	// requestCopies is the number of copies of a request in memory: in the decoder's
	// buffer, as a raw message, and decoded.
	requestCopies = 3
	// The memory of a decoded object and of an element of a list, which may take two bytes as text.
	objectBytes, elementBytes = 256, 32
	// listBytes is the decoder's stack for a list within a list, as in a nested transaction.
	// A part of a request does not show its depth, so every list counts as nested.
	listBytes = 2 << 10
)

// DecodedBytes estimates the memory for decoding a part of a request. Keys and values are in
// base64, which has no brackets, braces or commas.
func DecodedBytes(text []byte) int64 {
	objects, lists, elements := bytes.Count(text, []byte("{")), bytes.Count(text, []byte("[")), bytes.Count(text, []byte(","))
	return int64(requestCopies*len(text) + objectBytes*objects + listBytes*lists + elementBytes*elements)
}
