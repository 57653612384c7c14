// SPDX-License-Identifier: Apache-2.0

package protofield

import (
	"bytes"
	"reflect"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
)

var samples = []Field{
	{1, protowire.VarintType, 300, nil, []byte("\x08\xac\x02")},
	{2, protowire.BytesType, 0, []byte("ab"), []byte("\x12\x02ab")},
	{3, protowire.Fixed32Type, 7, nil, []byte("\x1d\x07\x00\x00\x00")},
	{4, protowire.StartGroupType, 0, nil, []byte("\x23\x08\x01\x24")},
	{1, protowire.Fixed64Type, 9, nil, []byte("\x09\x09\x00\x00\x00\x00\x00\x00\x00")},
}

func TestFind_ReturnsTheLastOccurrence(t *testing.T) {
	var message []byte
	for _, want := range samples {
		message = append(message, want.Encoded...)
		if got, err := Find(message, want.Number); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
		if got, err := Find(message[:len(message)-1], 1); err == nil {
			t.Errorf("got %v from a truncated message", got)
		}
	}
	if got, err := Find(message, 5); err != nil || got.Number != 0 {
		t.Errorf("got %v, %v for a missing field", got, err)
	}
}

func FuzzAll_SplitsAsProtowireDoes(f *testing.F) {
	for _, s := range samples {
		f.Add(bytes.Repeat(s.Encoded, 2))
		f.Add(s.Encoded[:len(s.Encoded)-1])
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		for got, err := range All(message) {
			number, _, size := protowire.ConsumeField(message)
			if err != nil && size < 0 {
				return
			}
			if got.Number != number || len(got.Encoded) != size {
				t.Fatalf("got %v, %v; want field %d with %d bytes", got, err, number, size)
			}
			message = message[size:]
		}
		if len(message) > 0 {
			t.Errorf("%d bytes were not read", len(message))
		}
	})
}
