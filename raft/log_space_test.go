// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"io"
	"testing"
)

func TestRoomReader_RefusesACheckpointThatDoesNotFit(t *testing.T) {
	const size = 1 << 20
	for name, c := range map[string]struct {
		space *Space
		want  error
	}{
		"no measurement":             {nil, nil},
		"enough room":                {&Space{Measured: true, Room: size}, nil},
		"too little":                 {&Space{Measured: true, Room: size / 2}, errCheckpointTooLarge},
		"within the margin":          {&Space{Measured: true, Room: size, Margin: size / 4}, errCheckpointTooLarge},
		"half of a full disk's room": {&Space{Measured: true, Room: 2 * size, Margin: 4 * size}, nil},
	} {
		var space logSpace
		space.measurement.Store(c.space)
		if _, err := io.Copy(io.Discard, &roomReader{from: bytes.NewReader(make([]byte, size)), space: &space}); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}
