// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"time"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// Steps are constants of a member that the simulator changes. Zero keeps one.
type Steps struct {
	LeaseCheckpoint time.Duration // between two checkpoints of a lease
	SliceCost       int64         // of the corruption check
	DiskPoll        time.Duration // least time between two polls of the other members' disks
	StreamWorkers   uint32        // of each gRPC server for clients
	PendingBytes    int           // of a watcher's pending events
	EventBytes      int64         // of all large responses that watchers have not read
	AgentCacheBytes int           // of each cache of an agent
}

// Probe lets the simulator and cleattest see and resize the parts of a member. It is called
// at each start of a member, in the order of its methods.
type Probe interface {
	// NewestFormat may return an older format than state.Format, as the newest that the
	// member reads. Zero changes nothing. It is called once for each process.
	NewestFormat() uint32
	// ConfigureStore may change the options of the store.
	ConfigureStore(*kv.Options)
	// OpenRaft replaces raft.Open. The machine is the state as raft sees it.
	OpenRaft(c raft.Config, machine raft.Machine, state *state.Machine) (*raft.Node, error)
}
