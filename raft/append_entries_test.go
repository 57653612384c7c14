// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
)

func someEntries() *hraft.AppendEntriesRequest {
	return &hraft.AppendEntriesRequest{
		RPCHeader: hraft.RPCHeader{ProtocolVersion: 3, ID: []byte("0001"), Addr: []byte("0001")},
		Term:      1 << 40, PrevLogEntry: 9, PrevLogTerm: 8, LeaderCommitIndex: 7,
		Entries: []*hraft.Log{
			{Index: 10, Term: 1 << 40, Data: []byte("command"), AppendedAt: time.Unix(7, 9)},
			{Index: 11, Term: 1 << 40, Type: hraft.LogConfiguration, Data: bytes.Repeat([]byte("c"), 300)},
		},
	}
}

func TestAppendEntries_RoundTrip(t *testing.T) {
	want := someEntries()
	got, err := decodeEntries(encodeEntries(nil, want)[4:])
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, %v; want %+v", got, err, want)
	}
	answer := &hraft.AppendEntriesResponse{RPCHeader: want.RPCHeader, Term: 3, LastLog: 4, Success: true, NoRetryBackoff: true}
	var again hraft.AppendEntriesResponse
	if err := decodeEntriesReply(encodeEntriesReply(nil, answer, nil)[4:], &again); err != nil || !reflect.DeepEqual(&again, answer) {
		t.Errorf("%+v, %v; want %+v", again, err, answer)
	}
	if err := decodeEntriesReply(encodeEntriesReply(nil, answer, errors.New("why"))[4:], &again); err == nil || err.Error() != "why" {
		t.Errorf("the other member's error became %v", err)
	}
}

// hraft's goroutines may finish a message after the next leader has overwritten the log.
// Its entries need not be of a newer term for that (figure 8 of the raft paper).
func TestAppendEntries_OfAnEarlierTermAreNotSent(t *testing.T) {
	request := someEntries()
	f := &scriptedFollower{accepts: true}
	deposed := &transport{
		streams: newStreams(f, "a"), timeout: time.Minute, addresses: new(announcedAddresses),
		firstUnsynced: func() uint64 { return math.MaxUint64 }, currentTerm: func() uint64 { return request.Term + 1 },
	}
	defer deposed.streams.Close()
	if err := deposed.AppendEntries("b", "b", request, new(hraft.AppendEntriesResponse)); !errors.Is(err, errDeposed) || len(f.got) > 0 {
		t.Errorf("sent %q: %v, want nothing and %v", f.got, err, errDeposed)
	}
}

// An older version may send them.
func TestAppendEntries_OfANewerTermAreRefused(t *testing.T) {
	request := someEntries()
	request.Entries[1].Term++
	peer := new(transport)
	if reply, err := peer.answer(request, nil); !errors.Is(err, errDeposed) || reply.Success {
		t.Errorf("receive: %+v, %v, want %v", reply, err, errDeposed)
	}
}

func FuzzAppendEntries(f *testing.F) {
	f.Add(encodeEntries(nil, someEntries())[4:])
	f.Add(encodeEntries(nil, &hraft.AppendEntriesRequest{})[4:])
	f.Add(encodeEntriesReply(nil, &hraft.AppendEntriesResponse{Success: true}, errors.New("x"))[4:])
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := decodeEntries(data); err == nil {
			again, err := decodeEntries(encodeEntries(nil, r)[4:])
			if err != nil || !bytes.Equal(encodeEntries(nil, again), encodeEntries(nil, r)) {
				t.Fatalf("%+v became %+v: %v", r, again, err)
			}
		}
		var a, again hraft.AppendEntriesResponse
		if cause := decodeEntriesReply(data, &a); !errors.Is(cause, errMessage) {
			if same := decodeEntriesReply(encodeEntriesReply(nil, &a, cause)[4:], &again); !reflect.DeepEqual(a, again) || (same == nil) != (cause == nil) {
				t.Fatalf("%+v, %v became %+v, %v", a, cause, again, same)
			}
		}
	})
}

func TestAppendEntries_LimitsTheirNumber(t *testing.T) {
	r := &hraft.AppendEntriesRequest{}
	for range maxEntries + 1 {
		r.Entries = append(r.Entries, &hraft.Log{})
	}
	if _, err := decodeEntries(encodeEntries(nil, r)[4:]); !errors.Is(err, errMessage) || !strings.Contains(err.Error(), "damaged") {
		t.Errorf("err %v", err)
	}
}
