// SPDX-License-Identifier: Apache-2.0

package jsonapi

import "bytes"

const (
	// requestCopies is the number of copies of a request in memory: in the decoder's
	// buffer, as a raw message, and decoded.
	requestCopies = 3
	// The memory of a decoded object and of an element of a list, which may take two bytes as text.
	objectBytes, elementBytes = 256, 32
)

// DecodedBytes estimates the memory for decoding a part of a request. Keys and values are in
// base64, which has neither braces nor commas.
func DecodedBytes(text []byte) int64 {
	objects, elements := bytes.Count(text, []byte("{")), bytes.Count(text, []byte(","))
	return int64(requestCopies*len(text) + objectBytes*objects + elementBytes*elements)
}
