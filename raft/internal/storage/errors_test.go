// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
	"syscall"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func TestCorrupt_IsNoDiskErrorThatBoltHasFormatted(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.EUCLEAN, syscall.EBADMSG, syscall.ESTALE, syscall.ETIMEDOUT, syscall.ENOTCONN, syscall.ENODATA} {
		cause := fmt.Errorf("file sync error: sync stable.db.tmp: %s", errno)
		if err := AsCorrupt(cause); errors.Is(err, ErrCorrupt) || !errors.Is(err, errno) || err.Error() != cause.Error() {
			t.Errorf("%v: damage: %t, has the errno: %t", err, errors.Is(err, ErrCorrupt), errors.Is(err, errno))
		}
	}
}

func TestFormats_NameANewerVersion(t *testing.T) {
	_, snapshot := decodeSnapshot(newerSnapshot(encodeSnapshot(&hraft.SnapshotMeta{Index: 3})))
	l := &hraft.Log{Index: 3}
	sealed := entryChecksum(l)
	sealed[0]++
	entry := (&Log{path: "log"}).verify(3, l, sealed)
	for what, err := range map[string]error{"snapshot": snapshot, "log entry": entry} {
		if !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), "format 2, this version reads 1") {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// newerSnapshot returns a snapshot file as a later version would write it.
func newerSnapshot(data []byte) []byte {
	data = bytes.Clone(data)
	data[0]++
	end := len(data) - 4
	binary.LittleEndian.PutUint32(data[end:], crc32.Checksum(data[:end], crcTable))
	return data
}
