// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"bytes"
	"errors"
	"fmt"

	hraft "github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cleatd/cleat/raft/logstore"
)

// hraft's keys: the current term, and the last vote's term and candidate.
var (
	keyTerm          = []byte("CurrentTerm")
	keyVoteTerm      = []byte("LastVoteTerm")
	keyVoteCandidate = []byte("LastVoteCand")
)

// keyMember holds the id of the member whose log is in the directory. It is
// written with the first entry. So a new member that knows a term, but has no
// entry yet, is not taken for one that has lost its log.
var keyMember = []byte("Member")

func openStable(c *Config) (logstore.StableStore, error) {
	s, err := c.Disk.OpenStable(stablePath(c))
	if err != nil {
		return nil, fmt.Errorf("raft: %w", err)
	}
	return s, nil
}

// VoteStore stops the member when a write fails: with a forgotten vote it could
// vote twice in one term. hraft itself panics when it cannot save its term.
//
// hraft writes a vote's term before its candidate. After a crash between the two
// the new term would have the candidate of an older vote, who would get this
// member's vote again without a comparison of the logs (hashicorp/raft #661). So
// the candidate is written first: an older term with the new candidate does no
// harm, because the current term is above it.
type VoteStore struct {
	hraft.StableStore
	path string
	fail func(error)

	voteTerm uint64 // of the vote whose candidate comes next; only hraft's main loop uses it
}

func (v *VoteStore) Set(key, value []byte) error {
	err := v.check(v.StableStore.Set(key, value))
	if err == nil && bytes.Equal(key, keyVoteCandidate) {
		err = v.check(v.StableStore.SetUint64(keyVoteTerm, v.voteTerm))
	}
	return err
}

func (v *VoteStore) SetUint64(key []byte, value uint64) error {
	if bytes.Equal(key, keyVoteTerm) {
		v.voteTerm = value
		return nil
	}
	return v.check(v.StableStore.SetUint64(key, value))
}

func (v *VoteStore) check(err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("write %s: %w", v.path, err)
	v.fail(err)
	return err
}

// readNumber returns 0 for a missing key.
func readNumber(stable hraft.StableStore, key []byte) (uint64, error) {
	value, err := stable.GetUint64(key)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return 0, nil
	}
	return value, err
}
