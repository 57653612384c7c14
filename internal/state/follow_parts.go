// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
)

// A revision of the source is applied as a whole, and may exceed a log entry. Its
// command is then stored in parts, and a last command applies it:
//
//	tableMeta part <SHA-256 of the command> <number> -> bytes
//
// An interrupted follower may leave parts behind. The next such command deletes them,
// and so does the take-over.

// partsFormat is the format that the commands of this file require.
const partsFormat = 6

const partBytes = 4 << 20

var metaPart = []byte("part")

// InParts returns commands that together have the effect and the result of a replay
// command. The last one fails with ErrConflict if another follower was quicker.
func InParts(command []byte) (commands [][]byte) {
	sum := sha256.Sum256(command)
	begin := func(k kind) []byte {
		b := followCommand(k)
		b[0] = max(partsFormat, command[0])
		return append(b, sum[:]...)
	}
	for part := range slices.Chunk(command, partBytes) {
		header := binary.BigEndian.AppendUint32(begin(kindStorePart), uint32(len(commands)))
		commands = append(commands, append(header, part...))
	}
	return append(commands, begin(kindReplayParts))
}

func (a *applier) storePart(body []byte) (Reply, error) {
	const name = sha256.Size + 4
	if len(body) < name {
		return Reply{}, fmt.Errorf("%w: part of %d bytes", ErrCommand, len(body))
	}
	a.batch.Set(tableMeta, slices.Concat(metaPart, body[:name]), body[name:])
	return Reply{Revision: a.revision()}, nil
}

func (a *applier) replayParts(sum []byte) (Reply, error) {
	var command []byte
	err := a.batch.Scan(tableMeta, slices.Concat(metaPart, sum), func(_, part []byte) error {
		command = append(command, part...)
		return nil
	})
	if err != nil {
		return Reply{}, err
	}
	if found := sha256.Sum256(command); !bytes.Equal(found[:], sum) {
		return Reply{}, ErrConflict
	}
	k, _, body, err := splitCommand(command)
	if err != nil || !k.isReplay() || k == kindStorePart || k == kindReplayParts {
		return Reply{}, fmt.Errorf("%w: parts of a command of kind %d", ErrCommand, k)
	}
	if err := a.deleteAll(tableMeta, metaPart); err != nil {
		return Reply{}, err
	}
	return a.dispatchFollow(k, body)
}

// deleteAll deletes the records of a side table whose keys have the prefix.
func (a *applier) deleteAll(table byte, prefix []byte) error {
	var keys [][]byte
	err := a.batch.Scan(table, prefix, func(key, _ []byte) error {
		keys = append(keys, bytes.Clone(key))
		return nil
	})
	for _, key := range keys {
		a.batch.Delete(table, key)
	}
	return err
}
