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
func (d *Daemon) openAccessLog(c *settings.Config) (*accesslog.Log, error) {
	if c.AuditLog == "" {
		return nil, nil
	}
	rules, err := accesslog.ParseRules(c.AuditLogRules)
	if err == nil {
		var l *accesslog.Log
		if l, err = accesslog.Open(c.AuditLog, rules, d.log); err == nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("%w: access-log: %w", ErrConfig, err)
}

// replaceAccessLog makes the server use another log, or none, and closes the one before.
func (d *Daemon) replaceAccessLog(next *accesslog.Log) {
	d.server.SetAccessLog(next)
	if err := d.accessLog.Close(); err != nil {
		d.log.Warn("cannot close the access log", "err", err)
	}
	d.accessLog = next
}
