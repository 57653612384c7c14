// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"

	"github.com/cleatd/cleat/api/accesslog"
	"github.com/cleatd/cleat/daemon/settings"
)

// openAccessLog opens the log that the settings name; it is nil without one. Errors wrap
// ErrConfig. A reload opens it anew, which is cheap, whether its settings have changed or
// not.
func (m *member) openAccessLog(c *settings.Config) (*accesslog.Log, error) {
	if c.AuditLog == "" {
		return nil, nil
	}
	rules, err := accesslog.ParseRules(c.AuditLogRules)
	if err == nil {
		var l *accesslog.Log
		if l, err = accesslog.Open(c.AuditLog, rules, m.log); err == nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("%w: access-log: %w", ErrConfig, err)
}

// replaceAccessLog makes the server use another log, or none, and closes the one before.
func (m *member) replaceAccessLog(next *accesslog.Log) {
	m.server.SetAccessLog(next)
	if err := m.accessLog.Close(); err != nil {
		m.log.Warn("cannot close the access log", "err", err)
	}
	m.accessLog = next
}
