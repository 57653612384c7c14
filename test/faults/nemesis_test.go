// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/test/support/testnetwork"
)

// nemesis is a kind of fault.
type nemesis struct {
	name string
	// inject starts the fault and returns the function that ends it.
	inject func(c *cluster, d fault) (heal func())
	// describe returns the parameters that the fault uses beside the member.
	describe func(fault) string
	// losesQuorum: no majority is left, so writes may fail.
	losesQuorum bool
	// exclusive: no other fault may be active.
	exclusive bool
	// combinable: it may be added to another fault.
	combinable bool
}

func nemeses() []*nemesis {
	return []*nemesis{
		{name: "kill", inject: kill},
		{name: "kill all", inject: killAll, losesQuorum: true},
		{name: "restart", inject: restart},
		{name: "storm", inject: storm, losesQuorum: true, exclusive: true},
		{name: "pause", inject: pause},
		{name: "cut off", inject: cutOff},
		{name: "deaf", inject: deafen},
		{name: "mute", inject: mute},
		{name: "one way", describe: second, inject: oneWay},
		{name: "bridge", describe: second, inject: bridge},
		{name: "loss at one", describe: percent, inject: lossAtOne, combinable: true},
		{name: "loss everywhere", describe: percent, inject: lossEverywhere, combinable: true},
		{name: "clock forward", describe: shift, inject: clockForward, combinable: true},
		{name: "clock back", describe: shift, inject: clockBack, combinable: true},
		{name: "full disk", inject: fillDisk, exclusive: true},
		{name: "new machine", inject: replace, exclusive: true},
	}
}

// target returns the member that the fault affects.
func (f fault) target(c *cluster) *member {
	if f.atLeader {
		return c.awaitHealthy()
	}
	return c.members[f.member]
}

// other returns a member other than m.
func (f fault) other(c *cluster, m *member) *member {
	if f.otherMember == m.index {
		return c.members[f.member]
	}
	return c.members[f.otherMember]
}

func kill(c *cluster, f fault) func() {
	m := f.target(c)
	m.process.kill()
	return m.launch
}

func killAll(c *cluster, f fault) func() {
	for _, m := range c.members {
		m.process.signal(c.t, syscall.SIGKILL)
	}
	for _, m := range c.members {
		<-m.process.exited
	}
	return func() {
		for _, m := range c.members {
			m.launch()
		}
	}
}

func pause(c *cluster, f fault) func() {
	m := f.target(c)
	m.process.signal(c.t, syscall.SIGSTOP)
	return func() { m.process.signal(c.t, syscall.SIGCONT) }
}

func cutOff(c *cluster, f fault) func() {
	return c.network.Cut(c.network.AllOf(f.target(c).index)...)
}

// deafen drops everything that a member receives.
func deafen(c *cluster, f fault) func() { return c.network.Cut(c.network.Into(f.target(c).index)...) }

// mute drops everything that a member sends.
func mute(c *cluster, f fault) func() { return c.network.Cut(c.network.OutOf(f.target(c).index)...) }

func oneWay(c *cluster, f fault) func() {
	m := f.target(c)
	return c.network.Cut(testnetwork.Direction{From: m.index, To: f.other(c, m).index})
}

// bridge cuts the link between two members, which the others still reach.
func bridge(c *cluster, f fault) func() {
	m := f.target(c)
	return c.network.Cut(testnetwork.Between(m.index, f.other(c, m).index)...)
}

func lossAtOne(c *cluster, f fault) func() {
	return c.network.DropPackets(f.percent, f.target(c).index)
}

func lossEverywhere(c *cluster, f fault) func() {
	var all []int
	for _, m := range c.members {
		all = append(all, m.index)
	}
	return c.network.DropPackets(f.percent, all...)
}

func clockForward(c *cluster, f fault) func() { return jump(f.target(c), f.shift) }
func clockBack(c *cluster, f fault) func()    { return jump(f.target(c), -f.shift) }

func jump(m *member, shift time.Duration) func() {
	m.setClock(shift)
	return func() { m.setClock(0) }
}

// maxStormPause is the longest time between two faults of a storm, mostly
// shorter than the members' recovery.
const maxStormPause = 700 * time.Millisecond

// storm injects random faults without waiting for recovery. undo ends those
// that are still active.
func storm(c *cluster, f fault) (undo func()) {
	rng := rand.New(rand.NewPCG(f.stormSeed, 0))
	undos := make([]func(), len(c.members)) // one fault per member at a time
	end := func(place int) {
		if undos[place] != nil {
			undos[place]()
			undos[place] = nil
		}
	}
	for over := time.After(f.duration); ; {
		place, kind, pause := rng.IntN(len(c.members)), rng.IntN(10), time.Duration(rng.Int64N(int64(maxStormPause)))
		end(place)
		undos[place] = c.injectRandom(c.members[place], kind)
		select {
		case <-time.After(pause):
		case <-over:
			return func() {
				for place := range undos {
					end(place)
				}
			}
		}
	}
}

// injectRandom injects one kind of fault at a member, or none.
func (c *cluster) injectRandom(m *member, kind int) (undo func()) {
	switch kind {
	case 0:
		m.process.kill()
		return m.launch
	case 1:
		m.process.signal(c.t, syscall.SIGSTOP)
		return func() { m.process.signal(c.t, syscall.SIGCONT) }
	case 2:
		return c.network.Cut(c.network.AllOf(m.index)...)
	case 3:
		return c.network.Cut(c.network.Into(m.index)...)
	case 4:
		return c.network.Cut(c.network.OutOf(m.index)...)
	case 5:
		ctx, cancel := context.WithTimeout(c.t.Context(), maxStormPause)
		defer cancel()
		_, _ = m.client.MoveLeader(ctx, c.members[(m.index+1)%len(c.members)].id) // fails unless it leads
	}
	return nil
}

// stopTimeout is the log message of a member that could not close its
// connections in time, for example after a network cut.
const stopTimeout = "stop: timeout after"

// restart stops a member with SIGTERM and starts it again.
func restart(c *cluster, f fault) func() {
	m := f.target(c)
	m.process.signal(c.t, syscall.SIGTERM)
	if code := m.awaitExit(); code != 0 && !(code == 1 && strings.Contains(m.logTail(), stopTimeout)) {
		c.t.Errorf("member %d exited with code %d after SIGTERM; its log:\n%s", m.index+1, code, m.logTail())
	}
	return m.launch
}

// fillKeys is the prefix of the keys that fill disks.
const fillKeys = "z/fill/"

// fillDisk shrinks a member's disk until it refuses writes, and then to nothing
// while the others write. The member falls behind, or exits if a write fails first.
// undo restores the size, and starts it again.
func fillDisk(c *cluster, f fault) func() {
	m := f.target(c)
	m.setFreeSpace(reserveBytes / 4) // the ballast adds half of the reserve
	tries := 0
	c.eventually("the member with little free space refuses writes", func(context.Context) error {
		tries++
		if err := c.putFiller(m, fmt.Sprint(m.index, " at ", c.history.Now(), " ", tries)); !errors.Is(err, rpctypes.ErrNoSpace) {
			return fmt.Errorf("the put returned %v", err)
		}
		return nil
	})
	m.setFreeSpace(0)
	if !c.fillLog(m) {
		m.process.kill()
	} else if code := m.awaitExit(); code != 1 || !strings.Contains(m.logTail(), "no space left on device") {
		c.t.Errorf("member %d exited on its full disk with code %d, want 1; its log:\n%s", m.index+1, code, m.logTail())
	}
	return func() {
		m.mount("remount", diskBytes)
		m.launch()
	}
}

// fillLog puts more than the reserve at the other members, and reports whether the
// member has exited meanwhile.
func (c *cluster) fillLog(m *member) (exited bool) {
	compressible := strings.Repeat("x", 1<<20)
	for n := range reserveBytes >> 20 {
		select {
		case <-m.process.exited:
			return true
		default:
		}
		_ = c.putFiller(c.others(m)[n%2], fmt.Sprint(c.history.Now(), " ", n, " ", compressible)) // the history records the outcome
	}
	return false
}

// replace removes a member and adds a new machine in its place.
func replace(c *cluster, f fault) func() {
	m := f.target(c)
	helper := f.other(c, m)
	removedID := fmt.Sprintf("%x", m.id)
	c.eventually("the member is removed", func(ctx context.Context) error {
		if _, err := helper.ctl("member", "remove", removedID); err != nil {
			return c.checkRemoved(ctx, helper, m.id, err)
		}
		return nil
	})
	if code := m.awaitExit(); code != 2 {
		c.t.Errorf("removed member %d exited with code %d, want 2; its log:\n%s", m.index+1, code, m.logTail())
	}
	m.detachClients()
	return func() {
		if err := os.RemoveAll(filepath.Join(m.disk(), "data")); err != nil {
			c.t.Fatal(err)
		}
		m.generation++
		c.join(m, helper)
	}
}

// checkRemoved returns err if the member still exists: a removal that returned
// an error may have been applied.
func (c *cluster) checkRemoved(ctx context.Context, helper *member, id uint64, err error) error {
	list, e := helper.client.MemberList(ctx)
	if e != nil {
		return err
	}
	for _, m := range list.Members {
		if m.ID == id {
			return err
		}
	}
	return nil
}
