// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/credential"
)

// agentOnlyNotices reports what is configured for an agent, and ignored by a member. A member
// must not serve listen-agent: that would open a port without authentication at an upgrade.
func (m *member) agentOnlyNotices() (notices []*admin.Notice) {
	if address := m.Config().ListenAgent; address != "" {
		notices = append(notices, &admin.Notice{
			Check: "listen-agent",
			What: fmt.Sprintf("listen-agent = %q is ignored, because this is a member, "+
				"and only an agent listens there", address),
			Advice: "remove the setting and use the Unix socket, " +
				"or make this machine an agent with cleatctl login --agent",
		})
	}
	if path, _ := credential.Path(credential.AgentToken); path != "" { // an unreadable one has no effect either
		notices = append(notices, &admin.Notice{
			Check: "agent-token",
			What:  "the credential agent-token is ignored, because this is a member",
			Advice: "remove /etc/credstore/cleatd.agent-token and restart cleatd, " +
				"or make this machine an agent with cleatctl login --agent --discard",
		})
	}
	return notices
}
