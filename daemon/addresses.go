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

// checkAdvertised checks the advertised hosts at the start and when a reload changes them
// or the listeners. It is a task, so that nothing waits for DNS.
func (m *member) checkAdvertised(run context.Context) error {
	names := []string{"advertise", "advertise-client", "listen-client", "listen-peer"}
	return m.settings.Run(run, names, func(ctx context.Context, c *settings.Config) error {
		found := listen.Notices(ctx, c, m.advertisedWith(c), net.DefaultResolver.LookupHost)
		for _, n := range found {
			m.log.Warn("an advertised address may be unreachable", "cause", n.What, "advice", n.Advice)
		}
		m.addressNotices.Store(&found)
		return nil
	})
}

// addressNotices holds the last result of checkAdvertised.
type addressNotices struct {
	atomic.Pointer[[]*admin.Notice]
}

func (l *addressNotices) list() []*admin.Notice {
	if found := l.Load(); found != nil {
		return *found
	}
	return nil
}
