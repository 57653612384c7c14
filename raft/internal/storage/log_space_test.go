// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"bytes"
	"errors"
	"io"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func TestRoomReader_RefusesACheckpointThatDoesNotFit(t *testing.T) {
	const size = 1 << 20
	for name, c := range map[string]struct {
		space *Space
		want  error
	}{
		"no measurement":             {nil, nil},
		"enough room":                {&Space{Measured: true, Room: size}, nil},
		"too little":                 {&Space{Measured: true, Room: size / 2}, ErrCheckpointTooLarge},
		"within the margin":          {&Space{Measured: true, Room: size, Margin: size / 4}, ErrCheckpointTooLarge},
		"half of a full disk's room": {&Space{Measured: true, Room: 2 * size, Margin: 4 * size}, nil},
	} {
		var space logSpace
		if c.space != nil {
			space.measurement.Store(&measurement{Space: *c.space})
		}
		if _, err := io.Copy(io.Discard, &roomReader{from: bytes.NewReader(make([]byte, size)), space: &space}); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestCheckRoom_RefusesEntriesThatDoNotFit(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		room, unflushed, unmeasured int64 // in MiB; the margin is 8
		dispensable                 bool
		bytes, accepted             int // of each request; how many of three
	}{
		"above the margin":              {room: 12, dispensable: true, bytes: mib, accepted: 3},
		"within the margin":             {room: 10, dispensable: true, bytes: mib},
		"within the margin, but needed": {room: 10, bytes: mib, accepted: 3},
		"no room to apply it":           {room: 4, bytes: mib},
		"a flush is due":                {room: 10, unflushed: 3, bytes: mib},
		"the measurement is old":        {room: 10, unmeasured: 2, bytes: mib},
		"deletes on a full disk":        {bytes: maxOverdraft * 2 / 5, accepted: 2},
		"deletes that others commit":    {dispensable: true, bytes: 1},
	} {
		log := &Log{store: hraft.NewInmemStore(), snapshots: new(SnapshotStore)}
		log.sizes.add(1, 100*mib)
		log.sizes.add(2, c.unflushed*mib)
		log.SetSpace(Space{Measured: true, Room: c.room * mib, Margin: 8 * mib, Dispensable: c.dispensable}, 1)
		log.sizes.add(3, c.unmeasured*mib)
		for i := range 3 {
			err := log.CheckRoom(&hraft.AppendEntriesRequest{Entries: []*hraft.Log{{Data: make([]byte, c.bytes)}}})
			if refused := i >= c.accepted; errors.Is(err, errNoRoom) != refused || log.space.refusing.Load() != refused {
				t.Errorf("%s: request %d: %v; want %d accepted", name, i+1, err, c.accepted)
			}
		}
	}
}
