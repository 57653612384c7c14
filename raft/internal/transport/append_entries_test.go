// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bytes"
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

func someEntries() *hraft.AppendEntriesRequest {
	return &hraft.AppendEntriesRequest{
		ProtocolVersion: 3, ID: []byte("0001"), Addr: []byte("0001"),
		Term: 1 << 40, PrevLogEntry: 9, PrevLogTerm: 8, LeaderCommitIndex: 7,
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
	response := &hraft.AppendEntriesResponse{RPCHeader: want.RPCHeader, Term: 3, LastLog: 4, Success: true, NoRetryBackoff: true}
	var again hraft.AppendEntriesResponse
	if err := decodeEntriesResponse(encodeEntriesResponse(nil, response, nil)[4:], &again); err != nil || !reflect.DeepEqual(&again, response) {
		t.Errorf("%+v, %v; want %+v", again, err, response)
	}
	if err := decodeEntriesResponse(encodeEntriesResponse(nil, response, errors.New("why"))[4:], &again); err == nil || err.Error() != "why" {
		t.Errorf("the other member's error became %v", err)
	}
}

// hraft's goroutines may finish a message after the next leader has overwritten the log.
// Its entries need not be of a newer term for that (figure 8 of the raft paper).
func TestAppendEntries_OfAnEarlierTermAreNotSent(t *testing.T) {
	request := someEntries()
	f := &scriptedFollower{accepts: true}
	deposed := &Transport{
		streams: newStreams(f, "a"), timeout: time.Minute, currentTerm: func() uint64 { return request.Term + 1 },
		config: Config{Resolve: asConfigured, Raft: func() *hraft.Raft { return nil }, Store: &storage.Store{Log: new(storage.Log)}},
	}
	defer deposed.streams.Close()
	if err := deposed.AppendEntries("b", "b", request, new(hraft.AppendEntriesResponse)); !errors.Is(err, ErrDeposed) || len(f.got) > 0 {
		t.Errorf("sent %q: %v, want nothing and %v", f.got, err, ErrDeposed)
	}
}

// An older version may send them.
func TestAppendEntries_OfANewerTermAreRefused(t *testing.T) {
	request := someEntries()
	request.Entries[1].Term++
	peer := new(Transport)
	if response, err := peer.HandleAppendEntries(request, nil); !errors.Is(err, ErrDeposed) || response.Success {
		t.Errorf("receive: %+v, %v, want %v", response, err, ErrDeposed)
	}
}

func FuzzAppendEntries(f *testing.F) {
	f.Add(encodeEntries(nil, someEntries())[4:])
	f.Add(encodeEntries(nil, &hraft.AppendEntriesRequest{})[4:])
	f.Add(encodeEntriesResponse(nil, &hraft.AppendEntriesResponse{Success: true}, errors.New("x"))[4:])
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := decodeEntries(data); err == nil {
			again, err := decodeEntries(encodeEntries(nil, r)[4:])
			if err != nil || !bytes.Equal(encodeEntries(nil, again), encodeEntries(nil, r)) {
				t.Fatalf("%+v became %+v: %v", r, again, err)
			}
		}
		var a, again hraft.AppendEntriesResponse
		if cause := decodeEntriesResponse(data, &a); !errors.Is(cause, storage.ErrMessage) {
			if same := decodeEntriesResponse(encodeEntriesResponse(nil, &a, cause)[4:], &again); !reflect.DeepEqual(a, again) || (same == nil) != (cause == nil) {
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
	if _, err := decodeEntries(encodeEntries(nil, r)[4:]); !errors.Is(err, storage.ErrMessage) || !strings.Contains(err.Error(), "corrupt") {
		t.Errorf("err %v", err)
	}
}

// Members of different versions exchange these messages during an upgrade.
func TestAppendEntries_KeepTheirForm(t *testing.T) {
	header := hraft.RPCHeader{ProtocolVersion: 3, ID: []byte("a"), Addr: []byte("b")}
	for name, c := range map[string]struct{ is, was string }{
		"entries": {string(encodeEntries(nil, &hraft.AppendEntriesRequest{
			RPCHeader: header, Term: 3, PrevLogEntry: 9, PrevLogTerm: 2, LeaderCommitIndex: 8,
			Entries: []*hraft.Log{{Index: 10, Term: 3, Data: []byte("d"), AppendedAt: time.Unix(7, 9)}, {Index: 11, Term: 3, Type: hraft.LogConfiguration}},
		})), "\x00\x00\x00\x19\x06\x01a\x01b\x03\t\x02\b\x02\n\x03\x00\x92\x98ܓ4\x01d\v\x03\x05\x00\x00"},
		"reply to entries": {string(encodeEntriesResponse(nil, &hraft.AppendEntriesResponse{
			RPCHeader: header, Term: 3, LastLog: 11, Success: true, NoRetryBackoff: true,
		}, nil)), "\x00\x00\x00\t\x06\x01a\x01b\x03\v\x03\x00"},
		"refused entries": {string(encodeEntriesResponse(nil, &hraft.AppendEntriesResponse{RPCHeader: header, Term: 3}, io.EOF)), "\x00\x00\x00\f\x06\x01a\x01b\x03\x00\x00\x03EOF"},
		"mark":            {string([]byte{entriesMark}), "\xe1"},
	} {
		if c.is != c.was {
			t.Errorf("%s: %q, was %q", name, c.is, c.was)
		}
	}
}
