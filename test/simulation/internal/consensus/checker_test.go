// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft"
)

// cluster is three voters and a learner, whose steps a test takes by hand.
type cluster struct {
	checker    *Checker
	broken     []string // rules
	now        time.Duration
	a, b, c, d *node
}

type node struct {
	*Member
	cluster *cluster
	store   memoryStore
	state   *memoryState
	log     hraft.LogStore
	votes   hraft.StableStore
	applier raft.Machine
	written map[string][]byte // and not synced
}

type memoryStore struct{ *hraft.InmemStore }

func (memoryStore) Close() error { return nil }

type memoryState struct {
	raft.Machine
	applied uint64
	digest  uint32
}

func (s *memoryState) Apply([]raft.Entry) [][]byte { return [][]byte{nil} }
func (s *memoryState) AppliedIndex() uint64        { return s.applied }

type checkpoint struct {
	io.Closer
	index uint64
}

func (c checkpoint) Index() uint64 { return c.index }
func (checkpoint) Install() error  { return nil }

// newCluster returns one in which a leads in term 2, and a and b have committed entry 2.
func newCluster() *cluster {
	c := new(cluster)
	c.checker = New(Config{
		Fail: func(rule, _ string) { c.broken = append(c.broken, rule) }, Reach: func(string) {}, Outside: func(do func()) { do() },
		Now: func() time.Duration { return c.now }, Loyalty: time.Second,
	})
	for i, n := range []**node{&c.a, &c.b, &c.c, &c.d} {
		*n = &node{cluster: c, store: memoryStore{hraft.NewInmemStore()}, state: &memoryState{digest: 1}}
		(*n).start(uint64(i + 1))
	}
	c.a.enterTerm(1)
	c.a.write(configure(1, 1, 3))
	c.a.voteFor(2, c.a)
	c.b.voteFor(2, c.a)
	c.a.write(command(2, 2))
	c.a.replicate(c.b, 2, position{}, configure(1, 1, 3), command(2, 2))
	c.a.apply(2, 2, "x")
	return c
}

func (n *node) start(id uint64) {
	config := raft.Config{DigestAt: func(uint64) (uint32, bool) { return n.state.digest, true }}
	disk := Disk{Synced: maps.All(map[string][]byte{}), Written: func(string) Files { return maps.All(n.written) }}
	n.Member, n.applier = n.cluster.checker.Observe(Start{Cluster: 1, ID: id, Disk: disk, Emit: func(Event) {}}, &config, n.state)
	n.log, n.votes = config.WrapStores(n.store, n.store)
	n.Opened()
}

func command(index, term uint64) *hraft.Log {
	return &hraft.Log{Index: index, Term: term, Extensions: fmt.Append(nil, "checksum ", index)}
}

func configure(index, term uint64, voters int) *hraft.Log {
	var c hraft.Configuration
	for id := range voters {
		c.Servers = append(c.Servers, hraft.Server{ID: hraft.ServerID(fmt.Sprint(id + 1))})
	}
	return &hraft.Log{Index: index, Term: term, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(c)}
}

// A store in memory does not fail.
func (n *node) write(logs ...*hraft.Log) { _ = n.log.StoreLogs(logs) }
func (n *node) enterTerm(term uint64)    { _ = n.votes.SetUint64([]byte(keyTerm), term) }

func (n *node) voteFor(term uint64, candidate *node) {
	n.enterTerm(term)
	_ = n.votes.Set([]byte(keyVoteCandidate), fmt.Append(nil, candidate.ID))
	_ = n.votes.SetUint64([]byte(keyVoteTerm), term)
}

func (n *node) apply(index, term uint64, text string) {
	n.applier.Apply([]raft.Entry{{Index: index, Term: term, Commands: [][]byte{[]byte(text)}}})
}

func entries(term uint64, previous position, commit uint64, logs ...*hraft.Log) *hraft.AppendEntriesRequest {
	return &hraft.AppendEntriesRequest{Term: term, PrevLogEntry: previous.index, PrevLogTerm: previous.term, LeaderCommitIndex: commit, Entries: logs}
}

func (n *node) replicate(to *node, term uint64, previous position, logs ...*hraft.Log) {
	request := entries(term, previous, 0, logs...)
	n.sending(request)
	a := to.receiving(request)
	to.enterTerm(term)
	to.write(logs...)
	to.responding(a, true)
}

func (n *node) respond(request any, accepted bool) { n.responding(n.receiving(request), accepted) }

func (n *node) preVoteFor(term uint64, candidate *node) {
	n.respond(&hraft.RequestPreVoteRequest{Addr: fmt.Append(nil, candidate.ID), Term: term}, true)
}

func (n *node) campaign(term uint64, claimed position) {
	n.voteFor(term, n)
	n.sending(&hraft.RequestVoteRequest{Term: term, LastLogIndex: claimed.index, LastLogTerm: claimed.term})
}

func TestChecker_NamesTheBrokenRule(t *testing.T) {
	last := position{2, 2}
	for _, test := range []struct {
		name, rule string
		steps      func(c *cluster)
	}{
		{"an uncommitted entry is overwritten", "", func(c *cluster) {
			c.a.write(command(3, 2))
			c.b.voteFor(3, c.b)
			c.c.voteFor(3, c.b)
			c.b.write(command(3, 3))
			c.a.enterTerm(3)
			_ = c.a.log.DeleteRange(3, 3)
			c.b.replicate(c.a, 3, last, command(3, 3))
			c.b.apply(2, 2, "x")
			c.b.apply(3, 3, "y")
			c.a.start(c.a.ID)
		}},
		{"other commands", ruleApplies, func(c *cluster) { c.b.apply(2, 2, "y") }},
		{"another digest", ruleApplies, func(c *cluster) { c.b.state.digest++; c.b.apply(2, 2, "x") }},
		{"only the leader has the entry", ruleCommits, func(c *cluster) { c.a.write(command(3, 2)); c.a.apply(3, 2, "y") }},
		{"a learner does not count", ruleCommits, func(c *cluster) {
			c.a.write(command(3, 2))
			c.a.replicate(c.d, 2, position{}, configure(1, 1, 3), command(2, 2), command(3, 2))
			c.a.sending(entries(2, position{3, 2}, 3))
		}},
		{"a second vote after a restart", ruleVotesOnce, func(c *cluster) { c.b.start(c.b.ID); c.b.voteFor(2, c.c) }},
		{"a second vote on the wire", ruleVotesOnce, func(c *cluster) {
			c.b.respond(&hraft.RequestVoteRequest{Addr: []byte("3"), Term: 2}, true)
		}},
		{"a vote for a shorter log", ruleVotesWell, func(c *cluster) {
			c.c.voteFor(3, c.c)
			c.c.sending(&hraft.RequestVoteRequest{Term: 3, LeadershipTransfer: true})
			c.b.voteFor(3, c.c)
		}},
		{"an election after the leader fell silent", "", func(c *cluster) { c.now += time.Second; c.b.preVoteFor(3, c.c); c.c.campaign(3, position{}) }},
		{"an election without a pre-vote", rulePreVote, func(c *cluster) { c.b.campaign(3, last) }},
		{"a pre-vote beside a leader", rulePreVote, func(c *cluster) { c.b.preVoteFor(3, c.c) }},
		{"a second leader", ruleOneLeader, func(c *cluster) { c.b.sending(entries(2, position{}, 0)) }},
		{"a leader without votes", ruleOneLeader, func(c *cluster) { c.b.voteFor(3, c.b); c.b.write(command(3, 3)) }},
		{"a leader without a committed entry", ruleComplete, func(c *cluster) {
			c.a.replicate(c.c, 2, position{}, configure(1, 1, 3))
			c.b.voteFor(3, c.c)
			c.c.voteFor(3, c.c)
			c.c.write(command(2, 3))
		}},
		{"a reply before the write", ruleSynced, func(c *cluster) { c.b.respond(entries(2, last, 0, command(3, 2)), true) }},
		{"a write without a sync", ruleSynced, func(c *cluster) {
			c.a.written = map[string][]byte{"1.wal": []byte("checksum 3")}
			c.a.write(command(3, 2))
		}},
		{"a message from another log", ruleOneLog, func(c *cluster) { c.a.sending(entries(2, position{2, 1}, 0)) }},
		{"a gap", ruleLog, func(c *cluster) { c.a.write(command(4, 2)) }},
		{"other data", ruleMatching, func(c *cluster) { c.c.enterTerm(2); c.c.write(configure(1, 1, 2)) }},
		{"the leader's entry is deleted", ruleKeeps, func(c *cluster) { _ = c.b.log.DeleteRange(2, 2) }},
		{"an entry is lost", ruleKeeps, func(c *cluster) { _ = c.b.store.DeleteRange(2, 2); c.b.start(c.b.ID) }},
		{"an empty log without a note", ruleKeeps, func(c *cluster) { c.a.persisted(2); _ = c.a.log.DeleteRange(1, 2) }},
		{"a vote is lost", ruleKeeps, func(c *cluster) { _ = c.b.store.SetUint64([]byte(keyVoteTerm), 1); c.b.start(c.b.ID) }},
		{"an old leader is obeyed", ruleTerms, func(c *cluster) { c.b.enterTerm(3); c.b.respond(entries(2, last, 0), true) }},
		{"a needless refusal", ruleCheckpoint, func(c *cluster) { c.b.respond(entries(2, last, 0), false); c.b.apply(2, 2, "x") }},
		{"a needless checkpoint", ruleCheckpoint, func(c *cluster) { _ = installation{checkpoint{index: 2}, c.b.Member}.Install() }},
		{"an early promotion", rulePromotes, func(c *cluster) { c.a.write(configure(3, 2, 4)) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newCluster()
			test.steps(c)
			if first := append(c.broken, "")[0]; first != test.rule {
				t.Errorf("broken rules are %q, want %q first", c.broken, test.rule)
			}
		})
	}
}

func TestLosePast_EndsTheChecksOnlyAtAVote(t *testing.T) {
	c := newCluster()
	c.checker.LosePast(1, c.b.ID)
	c.b.store = memoryStore{hraft.NewInmemStore()}
	c.b.start(c.b.ID)
	if c.checker.Abandoned(1) {
		t.Error("abandoned at the start")
	}
	c.b.voteFor(2, c.c)
	if !c.checker.Abandoned(1) || len(c.broken) > 0 {
		t.Errorf("after a second vote: abandoned %t, broken rules %q", c.checker.Abandoned(1), c.broken)
	}
}

func TestStream_WaitsForTheWholeRequest(t *testing.T) {
	encoded := slices.Concat(encodeRequest(wireSnapshot, &hraft.InstallSnapshotRequest{Size: 3}), []byte("abc"))
	var s stream
	for i := range encoded {
		if request, _ := s.request(encoded[i : i+1]); (request != nil) != (i == len(encoded)-1) {
			t.Fatalf("after %d of %d bytes the request is %v", i+1, len(encoded), request)
		}
	}
}
