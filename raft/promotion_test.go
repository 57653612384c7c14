// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	gometrics "github.com/armon/go-metrics"
)

// dispatchSink calls a function in hraft's main loop, after that has handed an entry to
// replication and before it uses a new configuration. hraft has no other hook there.
type dispatchSink struct {
	gometrics.BlackholeSink
	dispatched func()
}

func (s *dispatchSink) AddSampleWithLabels(key []string, _ float32, _ []gometrics.Label) {
	if slices.Contains(key, "dispatchLog") {
		s.dispatched()
	}
}

// onDispatch affects all members of the process, so its test cannot be parallel.
func onDispatch(t *testing.T, dispatched func()) {
	use := func(sink gometrics.MetricSink) {
		if _, err := gometrics.NewGlobal(&gometrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, sink); err != nil {
			t.Error(err)
		}
	}
	use(&dispatchSink{dispatched: dispatched})
	t.Cleanup(func() { use(&gometrics.BlackholeSink{}) })
}

// Member 3 is down and member 2 is slow, so that a write and the promotion of member 4 are both
// left to the new majority.
func TestPromote_CommitsAfterAnEarlyAcknowledgment(t *testing.T) {
	c := &cluster{testNetwork: newTestNetwork(), t: t, dir: t.TempDir(), members: map[uint64]*member{}, with: steady}
	c.startVoters()
	var slow sync.RWMutex
	c.kill(2)
	c.start(2, entriesWaitFor(&slow))
	c.kill(3)
	c.join(4)
	leader := c.members[1]
	leader.write(t, "before")
	c.agree(t, "before")

	status, ctx := leader.Status(), timeout(t)
	write, promotion := status.Last+1, status.Last+2
	awaitLearner := func(index uint64) {
		if err := leader.transport.AwaitReplicated(ctx, status.Term, index, 1, serverID(4)); err != nil {
			t.Error(err)
		}
	}
	onDispatch(t, func() {
		if leader.raft.LastIndex() == promotion {
			awaitLearner(promotion)
			_, _ = leader.callNumber(ctx, 4, callLastIndex, nil) // gives hraft the time to see the acknowledgment
		}
	})
	slow.Lock()
	written, promoted := make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := leader.Propose(ctx, []byte("meanwhile"))
		written <- err
	}()
	awaitLearner(write)
	go func() { promoted <- leader.Promote(ctx, 4) }()
	eventually(t, func() error {
		if len(leader.voters()) < 4 {
			return errors.New("member 4 has no vote")
		}
		return nil
	})
	slow.Unlock()
	if err := errors.Join(receive(t, promoted), receive(t, written)); err != nil {
		t.Fatal(err)
	}
	c.agree(t, "before", "meanwhile")
}
