// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"net"
	"sync/atomic"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/settings"
)

// checkAdvertised resolves the advertised names at the start and when a reload changes
// them, as the listeners do. It is a task, so that nothing waits for DNS.
func (m *member) checkAdvertised(run context.Context) error {
	return m.settings.Run(run, []string{"advertise", "advertise-client"}, func(ctx context.Context, c *settings.Config) error {
		found := listen.LoopbackNotices(ctx, c, m.advertisedWith(c), net.DefaultResolver.LookupHost)
		for _, n := range found {
			m.log.Warn("an advertised name resolves to loopback", "cause", n.What, "advice", n.Advice)
		}
		m.loopback.Store(&found)
		return nil
	})
}

// loopbackNotices holds the last result of checkAdvertised.
type loopbackNotices struct {
	atomic.Pointer[[]*admin.Notice]
}

func (l *loopbackNotices) list() []*admin.Notice {
	if found := l.Load(); found != nil {
		return *found
	}
	return nil
}
