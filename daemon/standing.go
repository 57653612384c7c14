// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"

	"github.com/cleatd/cleat/daemon/api"
)

// initialStanding says whether the member takes clients from the network when it starts.
func (f *frontend) initialStanding() api.Standing {
	switch {
	case f.facts.Superseded != "":
		return api.Superseded
	case f.view.Peers == nil:
		return api.Serving
	}
	return api.Undecided
}

// followStanding makes the member turn clients away while it is far behind its leader.
func (f *frontend) followStanding(run context.Context) {
	node, server := f.view.Node, f.server
	if server.Standing() != api.Undecided {
		return
	}
	f.tasks.Supervise(run, "distance to the leader", func(ctx context.Context) error {
		node.WatchBehind(ctx, f.tasks.Config().RequestTimeout(), func(behind bool) {
			next := api.Serving
			if behind {
				next = api.Behind
			}
			previous := server.Standing()
			server.SetStanding(next)
			switch {
			case next == previous:
			case next == api.Behind:
				f.tasks.Log.Warn("far behind the leader: clients on the network are turned away")
			case previous == api.Behind:
				f.tasks.Log.Info("clients on the network are served again")
			}
		})
		return nil
	})
}
