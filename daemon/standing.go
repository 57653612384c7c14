// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"

	"github.com/cleatd/cleat/api"
)

// initialStanding says whether the member takes clients from the network when it starts.
func (m *member) initialStanding() api.Standing {
	switch {
	case m.facts.Superseded != "":
		return api.Superseded
	case m.peers == nil:
		return api.Serving
	}
	return api.Undecided
}

// followStanding makes the member turn clients away while it is far behind its leader.
func (m *member) followStanding(run context.Context) {
	node, server := m.node, m.server
	if server.Standing() != api.Undecided {
		return
	}
	m.Supervise(run, "distance to the leader", func(ctx context.Context) error {
		node.WatchBehind(ctx, m.Config().RequestTimeout(), func(behind bool) {
			next := api.Serving
			if behind {
				next = api.Behind
			}
			previous := server.Standing()
			server.SetStanding(next)
			switch {
			case next == previous:
			case next == api.Behind:
				m.Log.Warn("far behind the leader: clients on the network are turned away")
			case previous == api.Behind:
				m.Log.Info("clients on the network are served again")
			}
		})
		return nil
	})
}

// isFarBehind may be called before the member serves clients.
func (m *member) isFarBehind() bool {
	server := m.activity.server.Load()
	return server != nil && server.Standing() == api.Behind
}
