// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestVoteStore_StopsTheMemberAfterAFailedWrite(t *testing.T) {
	var reported error
	p := &crasher{}
	v := &VoteStore{StableStore: &crashingVotes{nil, p}, path: "/x/stable.db", fail: func(err error) { reported = err }}
	err := v.SetUint64(keyTerm, 3)
	if !errors.Is(err, errCrash) || !errors.Is(reported, errCrash) || !strings.Contains(reported.Error(), "/x/stable.db") {
		t.Errorf("returned %v and reported %v, want the cause and the file", err, reported)
	}
}

func TestVoteStore_ReturnsAFailedWrite(t *testing.T) {
	var reported error
	v := &VoteStore{StableStore: &crashingVotes{nil, &crasher{}}, path: "/x/stable.db", fail: func(err error) { reported = err }}
	if err := v.Set([]byte("LastVoteCand"), []byte("7")); !errors.Is(err, errCrash) || !errors.Is(reported, errCrash) {
		t.Errorf("returned %v and reported %v, want the cause", err, reported)
	}
}

// The candidate of an older vote would be taken for that of the new term.
func TestVoteStore_NeverPairsANewTermWithAnOldCandidate(t *testing.T) {
	for writes := range 5 { // each write has a place to crash before it and one after it
		c := config(t.TempDir())
		if err := os.MkdirAll(c.Dir, 0o700); err != nil {
			t.Fatal(err)
		}
		vote := func(term uint64, candidate string, p *crasher) {
			stable, err := openStable(&c)
			if err != nil {
				t.Fatal(err)
			}
			v := &VoteStore{StableStore: &crashingVotes{stable, p}, fail: func(error) {}}
			err = v.SetUint64([]byte("LastVoteTerm"), term) // as hraft does
			if err == nil {
				err = v.Set([]byte("LastVoteCand"), []byte(candidate))
			}
			if crashed := p.writes == 0 && writes < 4; crashed != (err != nil) {
				t.Errorf("vote for %s: %v", candidate, err)
			}
			if err := stable.Close(); err != nil {
				t.Fatal(err)
			}
		}
		vote(3, "old", &crasher{writes: 100})
		vote(7, "new", &crasher{writes: writes})
		stable, err := openStable(&c)
		if err != nil {
			t.Fatal(err)
		}
		term, err := stable.GetUint64([]byte("LastVoteTerm"))
		candidate, err2 := stable.Get([]byte("LastVoteCand"))
		if err := errors.Join(err, err2, stable.Close()); err != nil {
			t.Fatal(err)
		}
		if term == 7 && string(candidate) != "new" || writes == 4 && term != 7 {
			t.Errorf("after a crash at write %d the vote of term %d is for %q", writes, term, candidate)
		}
	}
}

func TestVoteStore_GivesOneVotePerTermAcrossARestart(t *testing.T) {
	c := config(t.TempDir())
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, request := range []struct {
		term      uint64
		candidate string
		want      bool
	}{{5, "a", true}, {5, "b", false}, {5, "a", true}, {6, "b", true}, {6, "a", false}} {
		if granted := startAndRequestVote(t, &c, request.term, request.candidate); granted != request.want {
			t.Errorf("%+v: granted %t", request, granted)
		}
	}
}

// startAndRequestVote runs hraft on the stored vote for one request.
func startAndRequestVote(t *testing.T, c *Config, term uint64, candidate string) (granted bool) {
	t.Helper()
	stable, err := openStable(c)
	if err != nil {
		t.Fatal(err)
	}
	address, voter := hraft.NewInmemTransport("voter")
	_, sender := hraft.NewInmemTransportWithTimeout(hraft.ServerAddress(candidate), time.Minute)
	sender.Connect(address, voter)
	h := hraft.DefaultConfig()
	h.LocalID, h.LogOutput = "voter", io.Discard
	votes := &VoteStore{StableStore: stable, fail: func(err error) { t.Error(err) }}
	r, err := hraft.NewRaft(h, new(hraft.MockFSM), hraft.NewInmemStore(), votes, hraft.NewInmemSnapshotStore(), voter)
	if err != nil {
		t.Fatal(err)
	}
	header := hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte(candidate), Addr: []byte(candidate)}
	var response hraft.RequestVoteResponse
	err = sender.RequestVote(h.LocalID, address, &hraft.RequestVoteRequest{RPCHeader: header, Term: term}, &response)
	if err := errors.Join(err, r.Shutdown().Error(), stable.Close()); err != nil {
		t.Fatal(err)
	}
	return response.Granted
}

var errCrash = errors.New("power failure")

// crasher fails all steps after a number of them. Each write has a step before it and
// one after it.
type crasher struct{ writes int }

func (p *crasher) around(write func() error) error {
	if p.writes == 0 {
		return errCrash
	}
	p.writes--
	if err := write(); err != nil {
		return err
	}
	if p.writes == 0 {
		return errCrash
	}
	p.writes--
	return nil
}

// crashingVotes is a stable store that crashes.
type crashingVotes struct {
	logstore.StableStore
	crasher *crasher
}

func (s *crashingVotes) Set(key, value []byte) error {
	return s.crasher.around(func() error { return s.StableStore.Set(key, value) })
}

func (s *crashingVotes) SetUint64(key []byte, value uint64) error {
	return s.crasher.around(func() error { return s.StableStore.SetUint64(key, value) })
}
