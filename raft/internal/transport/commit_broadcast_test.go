// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// scriptedFollower accepts or rejects messages, and notes them as "previous entry/its
// term, commit index".
type scriptedFollower struct {
	Network
	accepts bool
	got     []string
}

func (f *scriptedFollower) Dial(context.Context, uint64, string) (net.Conn, error) {
	leader, follower := net.Pipe()
	go func() {
		from := bufio.NewReader(follower)
		if mark, err := from.ReadByte(); err != nil || mark != entriesMark {
			return
		}
		for {
			message, err := readMessage(from, maxEntriesBytes, func() {})
			if err != nil {
				return
			}
			request, err := decodeEntries(message)
			if err != nil {
				return
			}
			f.got = append(f.got, fmt.Sprint(request.PrevLogEntry, "/", request.PrevLogTerm, ", ", request.LeaderCommitIndex))
			response := &hraft.AppendEntriesResponse{Term: request.Term, Success: f.accepts}
			if _, err := follower.Write(encodeEntriesResponse(nil, response, nil)); err != nil {
				return
			}
		}
	}()
	return leader, nil
}

func (f *scriptedFollower) Close() error { return nil }

func TestCommitBroadcast_DoesNotWaitForTheConfirmationIfCallersWait(t *testing.T) {
	for name, x := range map[string]struct {
		callers, arrived bool
		want             []string // before the confirmation, and after it
	}{
		"callers wait":                          {true, true, []string{"6/2, 6"}},
		"callers wait, entry 6 has not arrived": {true, false, []string{"6/2, 6", "6/2, 6"}},
		"nobody waits":                          {false, true, []string{"6/2, 6"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &scriptedFollower{accepts: x.arrived}
			leader := &Transport{
				streams: newStreams(f, "a"), timeout: time.Second, config: Config{Resolve: asConfigured}, closed: make(chan struct{}),
				followers: map[hraft.ServerID]*follower{}, waitingCalls: map[hraft.ServerID]int{},
				currentTerm: func() uint64 { return 2 },
			}
			defer leader.streams.Close()
			if x.callers {
				defer leader.FollowerWaits("b")()
			}
			leader.noteReplicated("b", "there", &hraft.AppendEntriesRequest{Term: 2, PrevLogEntry: 5, PrevLogTerm: 2, LeaderCommitIndex: 5}, true)
			entry := &hraft.AppendEntriesRequest{Term: 2, PrevLogEntry: 5, PrevLogTerm: 2, LeaderCommitIndex: 5, Entries: []*hraft.Log{{Index: 6, Term: 2}}}
			leader.noteSent("b", entry)
			leader.NoteCommitted(storage.Position{Index: 6, Term: 2})
			leader.BroadcastCommit(time.Now())
			synctest.Wait()
			if early := len(f.got) > 0; early != x.callers {
				t.Errorf("%s: got %q before the confirmation", name, f.got)
			}
			f.accepts = true
			leader.noteReplicated("b", "there", entry, true)
			synctest.Wait()
			if !slices.Equal(f.got, x.want) {
				t.Errorf("%s: got %q, want %q", name, f.got, x.want)
			}
		})
	}
}

// The follower's entry 6 is of term 2, and was overwritten. The sender leads again in
// term 4, and has committed entry 7. Its record of the follower is still that of term 2.
func TestCommitBroadcast_CommitsNoOverwrittenEntry(t *testing.T) {
	for term, want := range map[uint64][]string{
		4: nil,
		2: {"7/4, 7"}, // even without the check of the term, it names the entry
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &scriptedFollower{accepts: true}
			leader := &Transport{
				streams: newStreams(f, "a"), timeout: time.Second, config: Config{Resolve: asConfigured}, closed: make(chan struct{}),
				followers: map[hraft.ServerID]*follower{}, currentTerm: func() uint64 { return term },
			}
			defer leader.streams.Close()
			for id, last := range map[hraft.ServerID]uint64{"short": 6, "long": 8} {
				leader.noteReplicated(id, "there", &hraft.AppendEntriesRequest{Term: 2, PrevLogEntry: last, PrevLogTerm: 2, LeaderCommitIndex: 5}, true)
			}
			leader.NoteCommitted(storage.Position{Index: 7, Term: 4})
			leader.BroadcastCommit(time.Now())
			synctest.Wait()
			if !slices.Equal(f.got, want) {
				t.Errorf("in term %d: sent %q, want %q", term, f.got, want)
			}
		})
	}
}
