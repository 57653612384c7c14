// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"time"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A member with one of these handicaps is still healthy. If the fault stays, the checks at
// the end of its episode must pass in spite of it.
var (
	bandwidthFault  = &kind{"limited bandwidth", 1, limitBandwidth}
	slowApplyFault  = &kind{"slow apply", 0.7, slowDownApply}
	blockedLogFault = &kind{"blocked log writer", 1, blockLog}

	handicaps = []*kind{bandwidthFault, slowApplyFault, blockedLogFault}
)

// handicap is what these faults do to a machine.
type handicap struct {
	applyTime  time.Duration // of a byte
	logBlocks  int           // faults that block standard error
	logReading chan struct{} // closed when the last of them heals
}

// byteTime returns the time of one byte at a rate between two limits, in bytes a second.
// While the fault stays, members get that time for all data that they may lack.
func (i *injection) byteTime(slowest, fastest time.Duration) (d time.Duration, heal func()) {
	d = host.Between(time.Second/fastest, time.Second/slowest, i.size)
	if !i.stays {
		return d, nothing
	}
	c := i.cluster
	more := 2 * d * time.Duration(c.backlog+512<<10)
	c.catchUp += more
	return d, func() { c.catchUp -= more }
}

// limitBandwidth gives the machine's links 1 to 8 Mbit/s, and a round trip of up to 200 ms.
func limitBandwidth(i *injection) func() {
	d, heal := i.byteTime(125_000, 1_000_000)
	delay := pick(i.dice, 0, min(i.duration(5*time.Millisecond, 66*time.Millisecond), i.cluster.plan.timeout/8))
	return together(heal, host.Inject(host.LinkFault{Links: i.across(0, true), ByteTime: d, Delay: delay}))
}

// slowDownApply stands for a slow processor: simulated code takes no time.
func slowDownApply(i *injection) func() {
	m := i.machine
	d, heal := i.byteTime(500_000, 4_000_000)
	m.handicap.applyTime += d
	if !i.stays {
		heal = m.excuse(isLate)
	}
	return together(heal, func() { m.handicap.applyTime -= d })
}

func (m *machine) spendApplyTime(entries []raft.Entry) {
	var bytes time.Duration
	for _, e := range entries {
		for _, command := range e.Commands {
			bytes += time.Duration(len(command))
		}
	}
	time.Sleep(m.handicap.applyTime * bytes)
}

// filler is the message of records that only fill buffers.
const filler = "filler"

// blockLog stops reading the standard error of the machine, or of all. Sometimes that
// began long ago, so that any buffer is full.
func blockLog(i *injection) func() {
	if i.cluster.backups.every > 0 { // their rules read the log
		return nothing
	}
	machines, full := pick(i.dice, []*machine{i.machine}, i.cluster.machines), i.oneIn(2)
	return each(machines, func(m *machine) func() {
		h := &m.handicap
		h.logBlocks++
		if h.logBlocks == 1 {
			h.logReading = make(chan struct{})
		}
		if r := m.running(); full && r != nil {
			r.process.Go(func() {
				for range 64 {
					r.logger.Info(filler, "text", strings.Repeat("x", 64<<10))
				}
			})
		}
		return func() {
			h.logBlocks--
			if h.logBlocks == 0 {
				close(h.logReading)
			}
		}
	})
}
