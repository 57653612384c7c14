// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki/outside"
)

// noticeSources are the parts that find problems which only this member can see.
type noticeSources struct {
	local     *localAccess
	facts     lifecycle.Facts
	machine   *state.Machine
	port      *outside.Port
	addresses *addressCheck
	guard     *disk.Guard
	backups   *backups.Service
	clients   *clientReports
}

// notices returns the current problems. Other members may ask before this one serves clients.
func (n *noticeSources) notices() []*admin.Notice {
	return slices.Concat(
		n.port.Notices(time.Now()),
		n.clients.wildcardNotices(n.port),
		n.addresses.notices(),
		salvageNotices(n.facts),
		n.loadingNotices(),
		n.guard.FollowNotices(),
		n.backups.Notices(),
		n.clients.certificateNotices(),
		agentTokenNotices(),
	)
}

func (n *noticeSources) loadingNotices() []*admin.Notice {
	switch {
	case n.machine.AwaitsSource():
		return []*admin.Notice{health.FollowNotStarted.Finding()}
	case n.machine.Loading():
		return []*admin.Notice{health.FollowLoads.Finding()}
	}
	return nil
}

// salvageNotices tells cleatctl status why the member has no leader.
func salvageNotices(facts lifecycle.Facts) []*admin.Notice {
	if !facts.Salvage {
		return nil
	}
	return []*admin.Notice{health.Salvaging.Finding()}
}

// agentTokenNotices reports the credential of an agent, which a member ignores.
func agentTokenNotices() []*admin.Notice {
	if path, _ := credential.Path(credential.AgentToken); path == "" { // an unreadable one has no effect either
		return nil
	}
	return []*admin.Notice{health.AgentTokenIgnored.Finding()}
}
