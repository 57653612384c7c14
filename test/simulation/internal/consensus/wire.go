// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/hashicorp/go-msgpack/v2/codec"
	hraft "github.com/hashicorp/raft"
)

// The checker decodes the streams between members itself. Requests and responses alternate.
// A stream that begins with entriesMark has cleat's encoding (raft/internal/transport), any
// other that of hashicorp/raft: a byte for the kind of request, and msgpack.
const entriesMark = 0xe1

const (
	wireVote = iota + 1
	wireSnapshot
	wireTimeoutNow
	wirePreVote
)

// stream collects the bytes of one direction of a connection.
type stream struct {
	buffer  []byte
	started bool
	entries bool
}

// request adds bytes, and returns the request that they complete, or nil. Its encoding
// can begin another stream.
func (s *stream) request(data []byte) (request any, encoded []byte) {
	if !s.started && len(data) > 0 {
		s.started, s.entries = true, data[0] == entriesMark
		if s.entries {
			s.buffer, data = []byte{entriesMark}, data[1:]
		}
	}
	s.buffer = append(s.buffer, data...)
	if !s.entries {
		request = decodeRequest(s.buffer)
	} else if body := frame(s.buffer[1:]); body != nil {
		request = decodeEntries(body)
	}
	if request == nil {
		return nil, nil
	}
	encoded, s.buffer = s.buffer, nil
	if s.entries {
		s.buffer = []byte{entriesMark}
	}
	return request, encoded
}

// frame returns a message without its length, or nil if it is incomplete.
func frame(data []byte) []byte {
	if len(data) < 4 || len(data)-4 < int(binary.BigEndian.Uint32(data)) {
		return nil
	}
	return data[4:]
}

func encodeRequest(kind byte, request any) []byte {
	encoded := bytes.NewBuffer([]byte{kind})
	codec.NewEncoder(encoded, new(codec.MsgpackHandle)).MustEncode(request)
	return encoded.Bytes()
}

// decodeRequest returns nil for an incomplete request.
func decodeRequest(data []byte) (request any) {
	if len(data) == 0 {
		return nil
	}
	switch data[0] {
	case wireVote:
		request = new(hraft.RequestVoteRequest)
	case wireSnapshot:
		request = new(hraft.InstallSnapshotRequest)
	case wireTimeoutNow:
		request = new(hraft.TimeoutNowRequest)
	case wirePreVote:
		request = new(hraft.RequestPreVoteRequest)
	default:
		panic(fmt.Sprint("consensus: a request of the unknown kind ", data[0]))
	}
	rest := bytes.NewReader(data[1:])
	if codec.NewDecoder(rest, new(codec.MsgpackHandle)).Decode(request) != nil {
		return nil
	}
	if r, ok := request.(*hraft.InstallSnapshotRequest); ok && int64(rest.Len()) < r.Size {
		return nil
	}
	return request
}

// decodeResponse decodes a whole response. It is valid unless it is an error.
func (s *stream) decodeResponse(data []byte) (accepted, valid bool) {
	if s.entries {
		r := reader(data[4:])
		r.header()
		r.number() // term
		r.number() // last index
		flags := r.number()
		return flags&1 != 0, len(r.text()) == 0
	}
	var cause string
	var response struct{ Granted, Success bool }
	d := codec.NewDecoderBytes(data, new(codec.MsgpackHandle))
	d.MustDecode(&cause)
	d.MustDecode(&response)
	return response.Granted || response.Success, cause == ""
}

func decodeEntries(data []byte) *hraft.AppendEntriesRequest {
	r := reader(data)
	r.header()
	a := &hraft.AppendEntriesRequest{Term: r.number(), PrevLogEntry: r.number(), PrevLogTerm: r.number(), LeaderCommitIndex: r.number()}
	for range r.number() {
		l := &hraft.Log{Index: r.number(), Term: r.number(), Type: hraft.LogType(r.number())}
		r.number() // time
		l.Data = r.text()
		a.Entries = append(a.Entries, l)
	}
	return a
}

// reader panics at a malformed message, which only a bug can make.
type reader []byte

func (r *reader) number() uint64 {
	value, n := binary.Uvarint(*r)
	if n <= 0 {
		panic("consensus: a malformed message")
	}
	*r = (*r)[n:]
	return value
}

func (r *reader) text() []byte {
	n := r.number()
	text := (*r)[:n]
	*r = (*r)[n:]
	return text
}

func (r *reader) header() {
	r.number() // protocol version
	r.text()   // ID
	r.text()   // address
}
