// SPDX-License-Identifier: Apache-2.0

// Package cluster has what all parts of a member need to know about their cluster.
// It holds no state of its own, so the other packages below daemon/internal share it
// without depending on each other.
package cluster

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"net/url"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// The first byte of a request between members that does not go through the log.
// The numbers are part of the protocol between versions.
const (
	RequestLease byte = iota + 1
	RequestRemoval
	RequestHash
)

// StartTimeout bounds the steps of a start that wait for a quorum.
const StartTimeout = 30 * time.Second

// StatusTimeout bounds the status request to another member. A healthy
// member responds within milliseconds, and the caller waits for the slowest.
const StatusTimeout = 2 * time.Second

// Root is the identity of the commands that a member proposes on its own.
var Root = state.Identity{Root: true, Name: "root"}

// NewID returns a random ID above zero that fits a signed number, because etcd's
// tools print IDs as either.
func NewID() uint64 {
	var b [8]byte
	for {
		_, _ = rand.Read(b[:]) // never fails
		if id := binary.BigEndian.Uint64(b[:]) >> 1; id != 0 {
			return id
		}
	}
}

// Committed reads the result of a command that returns no data. It returns false
// if a condition of a ledger command did not hold.
func Committed(result []byte, err error) (bool, error) {
	if err != nil {
		return false, err
	}
	_, err = state.ParseResult(result)
	if errors.Is(err, state.ErrConflict) {
		return false, nil
	}
	return err == nil, err
}

// FindMember looks a member up in raft's configuration.
func FindMember(servers []raft.Member, id uint64) (raft.Member, bool) {
	for _, s := range servers {
		if s.ID == id {
			return s, true
		}
	}
	return raft.Member{}, false
}

// PeerHost returns host and port of a member's first peer URL.
func PeerHost(urls []string) (string, error) {
	if len(urls) == 0 {
		return "", status.Error(codes.InvalidArgument, "a member needs a peer URL, such as https://HOST:2380")
	}
	u, err := url.Parse(urls[0])
	if err != nil || u.Scheme != "https" || u.Port() == "" {
		return "", status.Errorf(codes.InvalidArgument, "%q is not a peer URL; use https://HOST:2380", urls[0])
	}
	return u.Host, nil
}
