// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"time"

	"github.com/cleatd/cleat/admin"
)

// maxFollowLag is six times the interval at which cleatctl follow reports.
const maxFollowLag = 30 * time.Second

// follow reports a cluster that has stopped following its source.
func (f *Findings) follow(d *admin.Database) {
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
