// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// LogAdds reports whether this member's newest configuration lists it, or an entry that its
// machine has not applied does. The log has no gaps after the machine's index, so the two
// together then have everything that the cluster had committed before it added the member.
func (n *Node) LogAdds() (bool, error) {
	if _, listed := n.server(n.config.Member); listed {
		return true, nil
	}
	return logLists(n.store.Log, n.machine.AppliedIndex(), n.id)
}

// LogAdds is [Node.LogAdds] for a stopped member. It uses the same fields of the configuration
// as [Recover].
func LogAdds(c Config, machine Machine) (_ bool, err error) {
	if err := c.completeForRecovery(); err != nil {
		return false, err
	}
	store, err := storage.Open(c.storageConfig(), machine.AppliedIndex(), storage.Hooks{})
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	return logLists(store.Log, machine.AppliedIndex(), serverID(c.Member))
}

// logLists reports whether a configuration after an index lists a member.
func logLists(log *storage.Log, after uint64, id hraft.ServerID) (bool, error) {
	last, err := log.LastIndex()
	if err != nil {
		return false, fmt.Errorf("raft: read log %s: %w", log.Path(), err)
	}
	for index := after + 1; index <= last; index++ {
		var l hraft.Log
		if err := log.GetInBackground(index, &l); err != nil {
			return false, fmt.Errorf("raft: %w", err)
		}
		if l.Type != hraft.LogConfiguration {
			continue
		}
		if _, listed := findServer(hraft.DecodeConfiguration(l.Data).Servers, id); listed {
			return true, nil
		}
	}
	return false, nil
}
