// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// How a follower gets large results.
//
// The result of a forwarded command may be larger than any response: a deleted range
// with all its values. But the follower applies the command as well, and then has
// the same result itself. So when the results of an entry are large, the leader's
// response contains only the entry's index and the command's position in it.
//
// The follower may apply the entry before the response arrives. Therefore it keeps
// the large results of all commands that look like one of those that it has
// forwarded, until those are completed.
//
// The machine may leave out the results of all other commands (Entry.Unawaited).
// The follower then cannot tell whether the entry's results are large on the
// leader, and keeps its own whatever their size.

const (
	// largeResults: a response leaves out the results of an entry if they are
	// larger together.
	largeResults = 1 << 20
	// maxProposeResponse is the default of Config.ReplyBytes.
	maxProposeResponse = 60 << 20
)

// acceptIndexes encodes the number of commands in a group with one byte more than needed.
// A leader of 0.1.0 leaves out large results only for a group with this mark.
func acceptIndexes(group []byte) []byte {
	_, n := binary.Uvarint(group[1:])
	marked := slices.Concat(group[:n+1], []byte{0}, group[n+1:])
	marked[n] |= 0x80
	return marked
}

func sizeOf(results [][]byte) (bytes int) {
	for _, r := range results {
		bytes += len(r)
	}
	return bytes
}

// sentBatch is a batch that was sent to the leader.
type sentBatch struct {
	group   []byte               // the batch's commands; their callers may reuse the originals
	results map[[2]uint64][]byte // under forwarder.mu: large results, by index and position

	commands map[string]bool // under forwarder.mu: those of group; nil until containsLocked needs them
	keepAll  bool            // under forwarder.mu: results were left out since it was sent
}

func (s *sentBatch) containsLocked(command []byte) bool {
	if s.commands == nil {
		commands, _ := appendGroup(nil, s.group) // cannot fail: this member has encoded it
		s.commands = make(map[string]bool, len(commands))
		for _, c := range commands {
			s.commands[string(c)] = true
		}
	}
	return s.commands[string(command)]
}

func (f *forwarder) noteSent(group []byte) *sentBatch {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := &sentBatch{group: group, results: map[[2]uint64][]byte{}}
	f.sent[s] = true
	return s
}

func (f *forwarder) forget(s *sentBatch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.sent, s)
}

// unawaited reports that a command is none of those that this member has
// forwarded and still waits for.
func (f *forwarder) unawaited(command []byte) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for s := range f.sent {
		if s.containsLocked(command) {
			return false
		}
	}
	for s := range f.sent {
		s.keepAll = true
	}
	return true
}

// keepResults keeps the results of an entry if they may be large on the leader,
// and may be those of forwarded commands. Another version's results may differ a
// little in size.
func (f *forwarder) keepResults(e Entry, results [][]byte) {
	large := sizeOf(results) > f.queue.large/2
	f.mu.Lock()
	defer f.mu.Unlock()
	for s := range f.sent {
		if !large && !s.keepAll {
			continue
		}
		for i, c := range e.Commands {
			if s.containsLocked(c) {
				s.results[[2]uint64{e.Index, uint64(i)}] = results[i]
			}
		}
	}
}

// keptResult adds this member's own result to an outcome without one.
func (f *forwarder) keptResult(s *sentBatch, out outcome) outcome {
	f.mu.Lock()
	defer f.mu.Unlock()
	result, ok := s.results[[2]uint64{out.index, uint64(out.position)}]
	if !ok { // a checkpoint was installed in place of the entry
		return outcome{err: fmt.Errorf("%w: it was carried out as entry %d, but its result is lost", ErrUnknown, out.index)}
	}
	out.result = result
	return out
}
