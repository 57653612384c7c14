// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// gatedMachine is a probe whose member applies nothing while gate is locked.
type gatedMachine struct {
	raft.Machine
	gate    sync.Mutex
	blocked atomic.Bool // Apply has found the gate locked
}

func (*gatedMachine) NewestFormat() uint32       { return 0 }
func (*gatedMachine) ConfigureStore(*kv.Options) {}

func (g *gatedMachine) OpenRaft(c raft.Config, machine raft.Machine, _ *state.Machine) (*raft.Node, error) {
	g.Machine = machine
	return raft.Open(c, g)
}

func (g *gatedMachine) Apply(entries []raft.Entry) [][]byte {
	if !g.gate.TryLock() {
		g.blocked.Store(true)
		g.gate.Lock()
	}
	defer g.gate.Unlock()
	return g.Machine.Apply(entries)
}

// The caller may have applied the revocation, and a newer grant of the ID.
func TestForwardedKeeper_AppliesWhatIsCommittedFirst(t *testing.T) {
	machine, o := new(gatedMachine), testOptions(t, shortDir(t))
	o.Probe = machine
	m := startMember(t, o)
	granted, err := m.client.Grant(testContext(t), 100)
	must(t, err)
	const remaining, ok = 2, 0 // the kind of request and its outcome: see api.HandleForwardedLease
	tellsTTL := func() bool {
		response, err := m.member().services.handleRequest(testContext(t), 2, binary.AppendVarint([]byte{cluster.RequestLease, remaining}, int64(granted.ID)))
		return err == nil && response[0] == ok
	}
	testprocess.Eventually(t, "the TTL is told", func() error { return want(tellsTTL(), true) })

	var revoking sync.WaitGroup
	defer revoking.Wait()
	machine.gate.Lock()
	defer machine.gate.Unlock()
	revoking.Go(func() {
		if _, err := m.client.Revoke(testContext(t), granted.ID); err != nil {
			t.Error(err)
		}
	})
	testprocess.Eventually(t, "an entry is committed", func() error { return want(machine.blocked.Load(), true) })
	if tellsTTL() {
		t.Error("it tells a TTL although it has not applied all that is committed")
	}
}
