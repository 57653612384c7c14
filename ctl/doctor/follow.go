// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"time"

	"github.com/cleatd/cleat/admin"
)

// maxFollowLag is six times the interval at which cleatctl follow reports.
const maxFollowLag = 30 * time.Second

// fence reports a cluster that a take-over has fenced.
func (f *Findings) fence(d *admin.Database) {
	const otherwise = "run cleatctl follow --take-over there again, or cleatctl unfence here"
	switch {
	case d.GetClosed():
		f.add(Fault, "fence", "use that cluster; only if it still follows this one or is lost, "+otherwise,
			"this cluster has handed over to cluster %x, and serves only serializable reads", d.GetFencedBy())
	case d.GetFencedBy() != 0:
		f.add(Fault, "fence", "wait for that; if its command has exited and it still follows this one, "+otherwise,
			"this cluster refuses writes, because cluster %x has begun to take over from it", d.GetFencedBy())
	}
}

// follow reports a cluster that has stopped following its source, or that a follower has fenced.
func (f *Findings) follow(d *admin.Database) {
	f.fence(d)
	const advice = "check cleatctl follow on the machine that runs it: systemctl status cleatctl-follow"
	switch lag := d.GetSourceLag(); {
	case d.GetSource() == 0:
	case lag == nil:
		f.add(Warning, "follow", advice+"; if it has loaded its snapshot and runs, upgrade it and the members",
			"this cluster follows cluster %x, and its lag is unknown", d.GetSource())
	case lag.AsDuration() > maxFollowLag:
		f.add(Fault, "follow", advice, "this cluster may lack the changes that cluster %x has made in the last %s", d.GetSource(), lag.AsDuration().Round(time.Second))
	}
}
