// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// The encoding of a stream of entries. Integers are uvarints, and texts have
// their length before them. Requests and responses alternate.
//
//	stream:   0xe1 | request, response, request, response, …
//	request:  length, 4 bytes big endian | header | term | previous index | previous term | commit |
//	          count | count × (index | term | type | time of appending, ns | data)
//	response: length, 4 bytes big endian | header | term | last index | flags | error's text
//	header:   hraft's protocol version | member's id | member's address
//
// The first byte is the format's version behind a mark with which hraft's own
// messages do not begin; those have streams of their own. hraft would encode
// entries with msgpack, which took a tenth of the CPU time that a lone
// write costs each member.
const entriesMark = 0xe1

const (
	responseSuccess = 1 << iota
	responseNoBackoff
)

// fieldBytes is room for the fields of a request, or for those around an entry's data.
const fieldBytes = 128

// maxEntriesBytes limits a request: one full message, or one larger entry, and
// the fields around it. The 8 MiB that older versions send fit too.
const maxEntriesBytes = maxMessageBytes + MaxCommandBytes + 1<<20

// maxEntries is far above the limit in package raft, which a later version may raise.
const maxEntries = 1 << 12

func appendHeader(to []byte, h hraft.RPCHeader) []byte {
	to = binary.AppendVarint(to, int64(h.ProtocolVersion))
	return storage.AppendText(storage.AppendText(to, h.ID), h.Addr)
}

// encodeEntries appends a request with its length in front.
func encodeEntries(to []byte, r *hraft.AppendEntriesRequest) []byte {
	at, size := len(to), fieldBytes
	for _, l := range r.Entries {
		size += fieldBytes + len(l.Data)
	}
	to = appendHeader(append(slices.Grow(to, size), 0, 0, 0, 0), r.RPCHeader)
	to = storage.AppendUvarints(to, r.Term, r.PrevLogEntry, r.PrevLogTerm, r.LeaderCommitIndex, uint64(len(r.Entries)))
	for _, l := range r.Entries {
		to = append(storage.AppendUvarints(to, l.Index, l.Term), byte(l.Type))
		appended := int64(0)
		if !l.AppendedAt.IsZero() {
			appended = l.AppendedAt.UnixNano()
		}
		to = storage.AppendText(binary.AppendVarint(to, appended), l.Data)
	}
	return putLength(to, at)
}

func putLength(to []byte, at int) []byte {
	binary.BigEndian.PutUint32(to[at:], uint32(len(to)-at-4))
	return to
}

// decodeEntries decodes a request without its length. The entries share the
// message's memory.
func decodeEntries(message []byte) (*hraft.AppendEntriesRequest, error) {
	r := storage.Decoder{Rest: message}
	a := &hraft.AppendEntriesRequest{RPCHeader: decodeHeader(&r)}
	a.Term, a.PrevLogEntry, a.PrevLogTerm, a.LeaderCommitIndex = r.Uvarint(), r.Uvarint(), r.Uvarint(), r.Uvarint()
	count := r.Uvarint()
	if r.Bad || count > maxEntries {
		return nil, storage.ErrMessage
	}
	logs := make([]hraft.Log, count)
	a.Entries = make([]*hraft.Log, count)
	for i := range logs {
		l := &logs[i]
		l.Index, l.Term, l.Type = r.Uvarint(), r.Uvarint(), hraft.LogType(r.Byte())
		if ns := r.Varint(); ns != 0 {
			l.AppendedAt = time.Unix(0, ns)
		}
		l.Data = r.Bytes()
		a.Entries[i] = l
	}
	if r.Bad || len(r.Rest) != 0 {
		return nil, storage.ErrMessage
	}
	return a, nil
}

// encodeEntriesResponse appends a response with its length in front.
func encodeEntriesResponse(to []byte, a *hraft.AppendEntriesResponse, cause error) []byte {
	at := len(to)
	to = appendHeader(append(to, 0, 0, 0, 0), a.RPCHeader)
	to = storage.AppendUvarints(to, a.Term, a.LastLog)
	flags, text := byte(0), ""
	if a.Success {
		flags |= responseSuccess
	}
	if a.NoRetryBackoff {
		flags |= responseNoBackoff
	}
	if cause != nil {
		text = cause.Error()
	}
	return putLength(storage.AppendText(append(to, flags), text), at)
}

// decodeEntriesResponse fills in a response, and returns the error of the other
// member.
func decodeEntriesResponse(message []byte, a *hraft.AppendEntriesResponse) error {
	r := storage.Decoder{Rest: message}
	a.RPCHeader = decodeHeader(&r)
	a.Term, a.LastLog = r.Uvarint(), r.Uvarint()
	flags, text := r.Byte(), r.Text()
	a.Success, a.NoRetryBackoff = flags&responseSuccess != 0, flags&responseNoBackoff != 0
	switch {
	case r.Bad || len(r.Rest) != 0:
		return storage.ErrMessage
	case text != "":
		return errors.New(text)
	}
	return nil
}

// readMessage reads a message of at most limit bytes. It calls partial whenever a part has
// arrived that is not the last.
func readMessage(from *bufio.Reader, limit int, partial func()) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(from, length[:]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint32(length[:]))
	if n > limit {
		return nil, fmt.Errorf("raft: message of %d bytes, the limit is %d", n, limit)
	}
	message := make([]byte, n)
	for rest := message; len(rest) > 0; {
		read, err := io.ReadAtLeast(from, rest, 1)
		if err != nil {
			return nil, err
		}
		rest = rest[read:]
		if len(rest) > 0 {
			partial()
		}
	}
	return message, nil
}

func decodeHeader(d *storage.Decoder) hraft.RPCHeader {
	h := hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersion(d.Varint())}
	h.ID, h.Addr = d.Bytes(), d.Bytes()
	return h
}
