// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"

	"github.com/cleatd/cleat/raft/internal/storage"
)

func TestRequest_ReachesAMemberOrTheLeader(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) {
		o.HandleRequest = func(_ context.Context, from uint64, request []byte) ([]byte, error) {
			if string(request) == "no" {
				return nil, errors.New("not that")
			}
			return fmt.Appendf(nil, "%s from %d at %d", request, from, o.Member), nil
		}
	}
	c.start(1)
	c.join(2)
	c.join(3)
	c.agree(t)
	for _, at := range c.others(0) {
		for to, want := range map[uint64]uint64{0: 1, 1: 1, 2: 2, 3: 3} {
			response, err := at.Request(timeout(t), to, []byte("hi"))
			if got := string(response); err != nil || got != fmt.Sprintf("hi from %d at %d", at.config.Member, want) {
				t.Errorf("%d asks %d: %q, %v", at.config.Member, to, got, err)
			}
		}
		if _, err := at.Request(timeout(t), 2, []byte("no")); err == nil || !strings.Contains(err.Error(), "not that") {
			t.Errorf("a refused request: %v", err)
		}
	}
	if _, err := c.members[1].Request(timeout(t), 9, nil); !errors.Is(err, ErrUnreachable) {
		t.Errorf("an unknown member asked: %v", err)
	}
}

// A renewal or a read must not fail because it was on its way when the leader failed.
func TestQueries_GoToTheNextLeaderIfTheirsStopsResponding(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) {
		o.HandleRequest = func(context.Context, uint64, []byte) ([]byte, error) { return []byte("hi"), nil }
	}
	c.startVoters()
	leader := c.leader().config.Member
	follower := c.others(leader)[0]
	if err := follower.AwaitReadIndex(timeout(t)); err != nil {
		t.Fatal(err)
	}
	for _, other := range c.others(leader) { // it still gets calls, but its responses are lost
		c.setCut(leader, other.config.Member, true)
	}
	var queries sync.WaitGroup
	queries.Go(func() {
		if response, err := follower.QueryLeader(timeout(t), nil); err != nil || string(response) != "hi" {
			t.Errorf("the query: %q, %v", response, err)
		}
	})
	queries.Go(func() {
		if err := follower.AwaitReadIndex(timeout(t)); err != nil {
			t.Errorf("the read: %v", err)
		}
	})
	queries.Wait()
}

func TestHandleCall_TellsACallerThatItIsNoMember(t *testing.T) {
	c := newCluster(t)
	c.start(1)
	response, err := c.members[1].HandleCall(timeout(t), 9, []byte{messageVersion, callPropose})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := decodeResponse(response); !errors.Is(err, ErrWrongMember) || !errors.Is(err, ErrNotMember) {
		t.Errorf("got %v, want ErrWrongMember with ErrNotMember", err)
	}
}

// Members of different versions exchange these messages during an upgrade. A
// message may get a new form only beside its old one, which is sent until the
// cluster's format has risen.
func TestMessages_KeepTheirForm(t *testing.T) {
	group := encodeGroup([]*proposal{{command: []byte("x")}, {command: []byte("yz")}})
	for name, c := range map[string]struct{ is, was string }{
		"kinds": {string([]byte{
			callPropose, callReadIndex, callTerm, callAnnounce, callLastIndex, callChange, callTransfer, callRequest, callWriteLatency,
		}), "\x01\x02\x03\x04\x05\x06\a\b\t"},
		"errors": {string([]byte{
			encodeError(ErrUnknown), encodeError(ErrNoLeader), encodeError(ErrStopped), encodeError(ErrTooLarge),
			encodeError(ErrWrongMember), encodeError(ErrLearnerNotReady), encodeError(ErrQuorumLoss), encodeError(io.EOF),
		}), "\x01\x02\x03\x04\x05\x06\a\xff"},
		"reply":          {string(encodeResponse(storage.EncodeNumber(300), nil)), "\x01\x00\xac\x02"},
		"failed reply":   {string(encodeResponse(nil, io.EOF)), "\x01\xffEOF"},
		"not a member":   {notMemberMark, "not a member of this cluster"},
		"group":          {string(group), "\x01\x02\x01x\x02yz"},
		"marked group":   {string(acceptIndexes(group)), "\x01\x82\x00\x01x\x02yz"},
		"outcome":        {string(appendOutcome([]byte{2}, outcome{index: 300, result: []byte("r")}, maxProposeResponse)), "\x02\x00\xac\x02\x01r"},
		"failed outcome": {string(appendOutcome([]byte{1}, outcome{index: 7, err: io.EOF}, maxProposeResponse)), "\x01\xff\a\x03EOF"},
		"large outcome":  {string(appendOutcome([]byte{1}, outcome{index: 7, position: 2, large: true}, maxProposeResponse)), "\x01\xfe\a\x02"},
	} {
		if c.is != c.was {
			t.Errorf("%s: %q, was %q", name, c.is, c.was)
		}
	}
	if messageVersion != 1 {
		t.Errorf("version %d", messageVersion)
	}
}
