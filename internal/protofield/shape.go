// SPDX-License-Identifier: Apache-2.0

package protofield

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A few bytes of a request can cost its decoder much memory in three ways:
//
//   - An empty message in a list takes two bytes, and over a hundred once it is decoded.
//   - A level of nesting takes two bytes, and most of a kilobyte of stack.
//   - A string in a list takes two bytes, and 16 once it is decoded. A packed list is even
//     copied for each piece in which it arrives, which takes quadratic time.
//
// Transactions need the first two, so callers reserve memory for them. No request needs a long list
// of strings or numbers.
const (
	maxDepth   = 512 // a nested transaction takes two levels
	maxScalars = 1024

	elementBytes = 256
	levelBytes   = 1 << 10
)

// Errors of [Measure], for clients.
var (
	ErrTooDeep     = status.Error(codes.InvalidArgument, "cleat: the request is nested too deeply: use at most 255 levels of transactions")
	ErrListTooLong = status.Error(codes.InvalidArgument, "cleat: the request lists more than 1,024 filters, URLs or names")
)

// Shape describes an encoded message.
type Shape struct {
	Elements int // messages in lists, such as the compares and operations of transactions
	Depth    int // levels below the message itself
	scalars  int // strings and numbers in lists
}

// Overhead estimates the memory that decoding takes besides the bytes of strings.
func (s Shape) Overhead() int { return s.Elements*elementBytes + s.Depth*levelBytes }

// Measure returns the shape of a request, or refuses one that should not be decoded. It ignores
// what follows a malformed field, which the decoder reports.
func Measure(kind protoreflect.MessageDescriptor, request []byte) (s Shape, err error) {
	s.add(kind, request, 0)
	switch {
	case s.Depth > maxDepth:
		return s, ErrTooDeep
	case s.scalars > maxScalars:
		return s, ErrListTooLong
	}
	return s, nil
}

// add does not use [All], which skips groups by recursion. Our messages have no groups, but
// an unknown field may be one.
func (s *Shape) add(kind protoreflect.MessageDescriptor, message []byte, depth int) {
	s.Depth = max(s.Depth, depth)
	for groups := 0; len(message) > 0 && s.Depth <= maxDepth; {
		_, wireType, size := protowire.ConsumeTag(message)
		switch {
		case size < 0, wireType == protowire.EndGroupType && groups == 0:
			return
		case wireType == protowire.StartGroupType:
			groups++
			s.Depth = max(s.Depth, depth+groups)
		case wireType == protowire.EndGroupType:
			groups--
		default:
			f, err := First(message)
			if err != nil {
				return
			}
			if known := kind.Fields().ByNumber(f.Number); known != nil && groups == 0 {
				s.addField(known, f, depth)
			}
			size = len(f.Encoded)
		}
		message = message[size:]
	}
}

func (s *Shape) addField(known protoreflect.FieldDescriptor, f Field, depth int) {
	repeated := known.Cardinality() == protoreflect.Repeated
	switch kind := known.Kind(); {
	case kind == protoreflect.MessageKind:
		if repeated {
			s.Elements++
		}
		s.add(known.Message(), f.Bytes, depth+1)
	case !repeated:
	case kind == protoreflect.StringKind, kind == protoreflect.BytesKind:
		s.scalars++
	default:
		s.scalars += max(1, len(f.Bytes)) // a packed number takes at least a byte
	}
}
