// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// Calls between members, beside hraft's own messages. Integers are uvarints,
// and texts have their length before them.
//
//	request:  version 1 | kind | body
//	response: version 1 | code | body, or the error's text if the code is not 0
//
//	kind          request's body             response's body
//	propose       a group (propose.go)       count × (code | index | result or error's text,
//	                                         or position in the entry: forward_results.go)
//	read index    caller's term              read index
//	read point    caller's term              read index | digest there (digest.go)
//	digest        lowest index | highest index | digest there
//	                                         index, or 0 if it is not known | digest
//	term          –                          member's term
//	announce      caller's address           –
//	last index    –                          index of the last entry in the log
//	change        kind | member | address    index of the entry
//	transfer      member, or 0               –
//	request       1: for the leader only, | … …
//	write latency –                          mean time of a log write in ns, or 0; more if one hangs
//	locate        –, or locateAll            member | its address | addresses of the others (search.go)
const messageVersion = 1

const (
	callPropose byte = iota + 1
	callReadIndex
	callTerm
	callAnnounce
	callLastIndex
	callChange
	callTransfer
	callRequest
	callWriteLatency
	callReadPoint
	callDigest
	callLocate
)

// wireErrors are the errors that callers at other members can test for. The
// code is the position, counted from 1, and the first that matches counts.
// ErrStopped arrives as ErrNoLeader: a stopping member has not carried out what
// it refuses, and another one may.
var wireErrors = []error{
	ErrUnknown, ErrNoLeader, ErrStopped, ErrTooLarge, ErrWrongMember, ErrLearnerNotReady, ErrQuorumLoss,
}

const (
	codeOther     = 255
	codeIndexOnly = 254 // no error, and no result: forward_results.go
)

// notMemberMark ends the text of an ErrWrongMember if the receiver's configuration lacks the
// caller, who turns it into ErrNotMember. The mark is part of the format, as the codes are, and
// independent of the wording of ErrNotMember. A code cannot replace it: a caller of 0.1.0 would not
// know that code, and would no longer recognize the error as ErrWrongMember.
const notMemberMark = "not a member of this cluster"

func encodeError(err error) byte {
	if err == nil {
		return 0
	}
	for i, sentinel := range wireErrors {
		if errors.Is(err, sentinel) {
			return byte(i + 1)
		}
	}
	return codeOther
}

func decodeError(code byte, text string) error {
	switch {
	case code == 0:
		return nil
	case int(code) > len(wireErrors):
		return errors.New(text)
	}
	sentinel := wireErrors[code-1]
	text = strings.TrimPrefix(strings.TrimPrefix(text, sentinel.Error()), ": ")
	if errors.Is(sentinel, ErrStopped) {
		sentinel = ErrNoLeader
	}
	if text == "" {
		return sentinel
	}
	if who, ok := strings.CutSuffix(text, notMemberMark); ok {
		return fmt.Errorf("%w: %s%w", sentinel, who, ErrNotMember)
	}
	return fmt.Errorf("%w: %s", sentinel, text)
}

func encodeResponse(body []byte, err error) []byte {
	if err != nil {
		body = []byte(err.Error())
	}
	return append([]byte{messageVersion, encodeError(err)}, body...)
}

func decodeResponse(response []byte) ([]byte, error) {
	if len(response) < 2 {
		return nil, storage.ErrMessage
	}
	if response[0] != messageVersion {
		return nil, fmt.Errorf("raft: message has format %d, this version reads %d", response[0], messageVersion)
	}
	if response[1] != 0 {
		return nil, decodeError(response[1], string(response[2:]))
	}
	return response[2:], nil
}

// call sends a request to another member. The error is ErrUnreachable if the
// request certainly did not arrive, ErrUnknown if it may have been carried out,
// and the member's own otherwise.
func (c *core) call(ctx context.Context, member uint64, kind byte, body []byte) ([]byte, error) {
	s, ok := c.server(member)
	if !ok {
		return nil, fmt.Errorf("%w: %w: call %s", ErrUnreachable, ErrWrongMember, serverID(member))
	}
	return c.callAt(ctx, member, c.addresses.resolve(s.ID, s.Address), kind, body)
}

// callAt is a call at a given address. Member 0 accepts any.
func (c *core) callAt(ctx context.Context, member uint64, address string, kind byte, body []byte) ([]byte, error) {
	response, err := c.config.Network.Call(ctx, member, address, append([]byte{messageVersion, kind}, body...))
	switch {
	case errors.Is(err, ErrUnreachable):
		return nil, fmt.Errorf("raft: call member %s: %w", serverID(member), err)
	case err != nil:
		return nil, fmt.Errorf("%w: call member %s: %w", ErrUnknown, serverID(member), err)
	}
	return decodeResponse(response)
}

func (c *core) callNumber(ctx context.Context, member uint64, kind byte, body []byte) (uint64, error) {
	response, err := c.call(ctx, member, kind, body)
	if err != nil {
		return 0, err
	}
	number, rest, ok := storage.CutUvarint(response)
	if !ok || len(rest) != 0 {
		return 0, storage.ErrMessage
	}
	return number, nil
}

// callLeader calls the leader. After ErrNoLeader nothing was done, and the call
// can be repeated.
func (c *core) callLeader(ctx context.Context, kind byte, body []byte) (uint64, error) {
	index, err := c.callNumber(ctx, c.leader(), kind, body)
	if errors.Is(err, ErrUnreachable) {
		return 0, fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	return index, err
}

// respondingVoters calls the other voters at once, and returns those that respond.
func (c *core) respondingVoters(ctx context.Context) (responding []hraft.ServerID) {
	ctx, cancel := context.WithTimeout(ctx, 2*c.config.ElectionTimeout)
	defer cancel()
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, s := range c.voters() {
		if s.ID == c.id {
			continue
		}
		calls.Go(func() {
			if _, err := c.callNumber(ctx, memberOf(s.ID), callLastIndex, nil); err == nil {
				mu.Lock()
				defer mu.Unlock()
				responding = append(responding, s.ID)
			}
		})
	}
	calls.Wait()
	return responding
}

// HandleCall carries out a request that another member, from, has sent with
// [Network].Call. The network has authenticated it. The response contains the
// request's own error; HandleCall fails only if the message is corrupt or of an
// unknown format.
func (n *Node) HandleCall(ctx context.Context, from uint64, request []byte) ([]byte, error) {
	if len(request) < 2 {
		return nil, storage.ErrMessage
	}
	if request[0] != messageVersion {
		return nil, fmt.Errorf("raft: message has format %d, this version reads %d", request[0], messageVersion)
	}
	ctx, cancel := n.untilStopped(ctx)
	defer cancel()
	return encodeResponse(n.dispatch(ctx, from, request[1], request[2:])), nil
}

// dispatch returns the body and the error of the response.
func (n *Node) dispatch(ctx context.Context, from uint64, kind byte, body []byte) ([]byte, error) {
	if n.callCtx.Err() != nil {
		return nil, n.stoppedError()
	}
	switch kind { // these are open to members that this one's configuration does not contain, or not yet
	case callTerm:
		return storage.EncodeNumber(n.raft.CurrentTerm()), nil
	case callLastIndex:
		return storage.EncodeNumber(n.raft.LastIndex()), nil
	case callWriteLatency:
		return storage.EncodeNumber(uint64(max(n.store.Log.MeanWriteLatency(), n.store.Log.WriteAge()))), nil
	case callDigest:
		return n.digests.handleDigest(ctx, body)
	case callAnnounce:
		return nil, n.discovery.handleAnnouncement(ctx, from, string(body))
	case callLocate:
		return n.discovery.handleLocate(ctx, body), nil
	case callRequest:
		return n.handleRequest(ctx, from, body)
	}
	if _, ok := n.server(from); !ok {
		return nil, fmt.Errorf("%w: %s is %s", ErrWrongMember, serverID(from), notMemberMark)
	}
	switch kind {
	case callPropose:
		return n.handleProposals(ctx, from, body)
	case callReadIndex, callReadPoint:
		return n.reads.handleReadIndex(ctx, from, kind, body)
	case callChange:
		return n.membership.handleChange(ctx, body)
	case callTransfer:
		return n.membership.handleTransfer(ctx, body)
	}
	return nil, fmt.Errorf("raft: request of kind %d, which this version does not know", kind)
}

// Request passes a request to Config.HandleRequest of a member, or of the
// leader if member is 0, and returns its response. Requests are not written to
// the log. For the leader it waits as long as ctx allows.
//
// After ErrNoLeader and ErrUnreachable the request did not arrive, after
// ErrUnknown it may have. Of an error of HandleRequest the caller gets the text,
// and this package's errors. After ErrNoLeader it asks the next leader.
func (n *Node) Request(ctx context.Context, member uint64, request []byte) ([]byte, error) {
	if member == n.config.Member {
		return n.serveRequest(ctx, member, request)
	}
	if member != 0 {
		return n.call(ctx, member, callRequest, append([]byte{0}, request...))
	}
	return n.requestLeader(ctx, request, n.call)
}

// QueryLeader is Request to the leader, for a request that may be carried out twice. It does not wait
// for a leader that hangs or is cut off, but asks the next one.
func (n *Node) QueryLeader(ctx context.Context, request []byte) ([]byte, error) {
	return n.requestLeader(ctx, request, n.queryLeader)
}

func (n *Node) requestLeader(
	ctx context.Context, request []byte, call func(context.Context, uint64, byte, []byte) ([]byte, error),
) ([]byte, error) {
	for {
		l, err := n.awaitLeader(ctx)
		if err != nil {
			return nil, err
		}
		var response []byte
		if l != nil {
			response, err = n.serveRequest(ctx, n.config.Member, request)
		} else {
			response, err = call(ctx, n.leader(), callRequest, append([]byte{1}, request...))
		}
		if errors.Is(err, ErrUnreachable) {
			err = fmt.Errorf("%w: %w", ErrNoLeader, err)
		}
		if err == nil || !n.awaitRetry(ctx, err) {
			return response, err
		}
	}
}

// queryLeader is a call that may be repeated. It ends when another member leads, and
// fails with ErrNoLeader instead of ErrUnknown unless ctx is done.
func (c *core) queryLeader(ctx context.Context, leader uint64, kind byte, body []byte) ([]byte, error) {
	calling, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		c.awaitOtherLeader(calling, leader)
	})
	response, err := c.call(calling, leader, kind, body)
	if errors.Is(err, ErrUnknown) && ctx.Err() == nil {
		return nil, fmt.Errorf("%w: %v", ErrNoLeader, err)
	}
	return response, err
}

func (c *core) awaitOtherLeader(ctx context.Context, than uint64) {
	for {
		_, changed := c.leadership.current()
		if leader := c.leader(); leader != 0 && leader != than {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) handleRequest(ctx context.Context, from uint64, body []byte) ([]byte, error) {
	if len(body) == 0 {
		return nil, storage.ErrMessage
	}
	if body[0] == 1 {
		if _, err := n.requireLeadership(ctx); err != nil {
			return nil, err
		}
	}
	return n.serveRequest(ctx, from, body[1:])
}

func (n *Node) serveRequest(ctx context.Context, from uint64, request []byte) ([]byte, error) {
	if n.config.HandleRequest == nil {
		return nil, errors.New("raft: this member handles no requests")
	}
	return n.config.HandleRequest(ctx, from, request)
}
