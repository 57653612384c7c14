// SPDX-License-Identifier: Apache-2.0

// Package protofield reads the fields of an encoded protobuf message without decoding it.
// Callers use it where the schema is unknown, or where decoding would cost too much.
//
// It copies nothing: a [Field] shares the memory of its message.
package protofield

import (
	"iter"

	"google.golang.org/protobuf/encoding/protowire"
)

// Field is one occurrence of a field.
type Field struct {
	Number  protowire.Number
	Type    protowire.Type
	Integer uint64 // the value of a varint, fixed32 or fixed64
	Bytes   []byte // the value of a length-delimited field
	Encoded []byte // the tag and the value
}

// First returns the field with which a message begins. If that is missing or malformed, it
// returns the zero Field and an error.
func First(message []byte) (f Field, err error) {
	var tag, size int
	f.Number, f.Type, tag = protowire.ConsumeTag(message)
	if tag < 0 {
		return Field{}, protowire.ParseError(tag)
	}
	switch value := message[tag:]; f.Type {
	case protowire.VarintType:
		f.Integer, size = protowire.ConsumeVarint(value)
	case protowire.Fixed32Type:
		var integer uint32
		integer, size = protowire.ConsumeFixed32(value)
		f.Integer = uint64(integer)
	case protowire.Fixed64Type:
		f.Integer, size = protowire.ConsumeFixed64(value)
	case protowire.BytesType:
		f.Bytes, size = protowire.ConsumeBytes(value)
	default:
		size = protowire.ConsumeFieldValue(f.Number, f.Type, value)
	}
	if size < 0 {
		return Field{}, protowire.ParseError(size)
	}
	f.Encoded = message[:tag+size]
	return f, nil
}

// All yields the fields of a message in order. At a malformed field it yields the zero
// Field with an error, and stops.
func All(message []byte) iter.Seq2[Field, error] {
	return func(yield func(Field, error) bool) {
		for rest := message; len(rest) > 0; {
			f, err := First(rest)
			if !yield(f, err) || err != nil {
				return
			}
			rest = rest[len(f.Encoded):]
		}
	}
}

// Find returns the last occurrence of a field, or the zero Field if there is none. It fails
// if any field of the message is malformed.
func Find(message []byte, number protowire.Number) (found Field, _ error) {
	for f, err := range All(message) {
		if err != nil {
			return Field{}, err
		}
		if f.Number == number {
			found = f
		}
	}
	return found, nil
}
