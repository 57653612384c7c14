// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// Propose replicates a command and returns its result once this member has
// applied it. Any member may be called: one that does not lead forwards
// commands to the leader, many in one call. It waits for a leader as long as
// ctx allows. Concurrent calls share log entries, in the order of the calls.
//
// After ErrNoLeader, ErrTooLarge, ErrStopped or a bare ctx error the command
// was not carried out; after ErrUnknown, which may wrap ctx's error, it may
// have been. The command must not be changed until Propose returns, and never
// after ErrUnknown.
func (n *Node) Propose(ctx context.Context, command []byte) ([]byte, error) {
	if len(command) > maxCommandBytes {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrTooLarge, len(command), maxCommandBytes)
	}
	if n.config.Network != nil {
		if !n.localProposals.Start() {
			return nil, n.stoppedError()
		}
		defer n.localProposals.Done()
	}
	out := n.proposeToLeader(ctx, command)
	if out.err != nil {
		n.metrics.proposalsFailed.Inc()
	}
	return out.result, out.err
}

// proposeToLeader proposes here or forwards to the leader. It retries only what
// was certainly not carried out.
func (n *Node) proposeToLeader(ctx context.Context, command []byte) outcome {
	for {
		l, err := n.awaitLeader(ctx)
		if err != nil {
			return outcome{err: err}
		}
		var out outcome
		if l != nil {
			out = n.proposeHere(ctx, command, false)
		} else {
			out = n.forwarder.forward(ctx, command)
		}
		if !n.awaitRetry(ctx, out.err) {
			return out
		}
	}
}

// proposeHere proposes at this member, the leader. A barrier has no command.
func (n *Node) proposeHere(ctx context.Context, command []byte, barrier bool) outcome {
	p := n.proposalPool.Get().(*proposal)
	p.command, p.barrier = command, barrier
	g, err := n.queue.enqueue(p)
	if err != nil {
		return outcome{err: err}
	}
	if g != nil {
		n.submit(g, enqueueTimeout(ctx))
	}
	select {
	case out := <-p.done:
		if out.err == nil { // after an error submit may still read the command
			p.command = nil
			n.proposalPool.Put(p)
		}
		return out
	case <-ctx.Done():
		return n.queue.withdraw(p, ctx.Err())
	}
}

// enqueueTimeout is how long hraft may take to accept an entry; zero means no
// limit. Its main loop is busy for long only when the disk hangs.
func enqueueTimeout(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	return max(time.Until(deadline), 1)
}

func (n *Node) submit(g *group, timeout time.Duration) {
	n.metrics.groups.Observe(float64(len(g.proposals)))
	data := encodeGroup(g.proposals)
	n.queue.setData(g, data)
	f := n.raft.ApplyLog(hraft.Log{Data: data}, timeout)
	n.submitted <- submission{g, f}
}

type submission struct {
	group  *group
	future hraft.ApplyFuture
}

const (
	// refusalDelay is how late a refused proposal may fail.
	refusalDelay = 10 * time.Millisecond
	// maxUnchecked is more groups than are committed in that time.
	maxUnchecked = 1024
)

// handleRefusals fails the proposals that hraft refused or lost. Futures
// complete in the order of their submission, or at once. After a forced stop
// hraft never completes some of them; Shutdown has failed their proposals by
// then, and does not wait for this goroutine.
//
// It looks at a few milliseconds' futures at once. If it woke up for each, it would run
// before the goroutines that write a lone proposal and wake its caller.
func (n *Node) handleRefusals() {
	for {
		select {
		case s := <-n.submitted:
			time.Sleep(refusalDelay) // see above
			n.failIfRefused(s)
			for range len(n.submitted) {
				n.failIfRefused(<-n.submitted)
			}
		case <-n.raftStopped:
			return
		}
	}
}

func (n *Node) failIfRefused(s submission) {
	if err := s.future.Error(); err != nil {
		n.queue.fail(s.group, proposalError(err))
	}
}

func (n *Node) submitQueued() {
	for {
		select {
		case <-n.queue.wake:
			if g := n.queue.nextGroup(); g != nil {
				n.submit(g, 0)
			}
		case <-n.raftStopped:
			return
		}
	}
}

// The data of a log entry is a group: the commands of concurrent proposals.
//
//	version 1 | count uvarint | count × (length uvarint | command)
//
// A barrier is a group without commands, with which a leader commits an entry
// of its own term.
const groupVersion = 1

var errGroup = errors.New("corrupt group of commands")

func encodeGroup(proposals []*proposal) []byte {
	count, size := 0, 1+binary.MaxVarintLen64
	for _, p := range proposals {
		if p.barrier {
			continue
		}
		count++
		size += binary.MaxVarintLen64 + len(p.command)
	}
	data := make([]byte, 0, size)
	data = append(data, groupVersion)
	data = binary.AppendUvarint(data, uint64(count))
	for _, p := range proposals {
		if p.barrier {
			continue
		}
		data = binary.AppendUvarint(data, uint64(len(p.command)))
		data = append(data, p.command...)
	}
	return data
}

// appendGroup decodes data and appends its commands to commands. They share
// data's memory.
func appendGroup(commands [][]byte, data []byte) ([][]byte, error) {
	if len(data) == 0 || data[0] == 0 {
		return nil, fmt.Errorf("%w: it has no version", errGroup)
	}
	if data[0] > groupVersion {
		return nil, storage.FormatError("group of commands", data[0], groupVersion)
	}
	count, rest, ok := storage.CutUvarint(data[1:])
	if !ok || count > uint64(len(rest)) {
		return nil, fmt.Errorf("%w: count", errGroup)
	}
	for i := range count {
		size, tail, ok := storage.CutUvarint(rest)
		if !ok || size > uint64(len(tail)) {
			return nil, fmt.Errorf("%w: command %d of %d", errGroup, i+1, count)
		}
		commands = append(commands, tail[:size:size])
		rest = tail[size:]
	}
	if len(rest) != 0 {
		return nil, fmt.Errorf("%w: %d bytes too many", errGroup, len(rest))
	}
	return commands, nil
}
