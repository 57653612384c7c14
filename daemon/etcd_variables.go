// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"

	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/etcdflags"
)

// CheckEtcdVariables refuses a first start that would found a cluster although etcd's
// variables say that the machine is one of several. A member or an agent that has run
// starts as before, and so does a machine with the setting join. Errors wrap ErrConfig.
func CheckEtcdVariables(c *settings.Config, environ []string) error {
	variable, unreadable := etcdflags.JoinVariable(environ)
	if variable == "" {
		return nil
	}
	if addresses, err := credential.JoinAddresses(c); err != nil || len(addresses) > 0 {
		return nil // the join reports the error
	}
	dir, _ := datadir.Inspect(c.DataDir) // the start reports a file that cannot be read
	if !dir.IsNew() || dir.JoinPending() {
		return nil
	}
	reason := "says that this machine belongs to a cluster"
	if unreadable != nil {
		reason = fmt.Sprintf("may say that this machine belongs to a cluster (%v)", unreadable)
	}
	return fmt.Errorf("%w: %s %s, but cleatd does not use etcd's variables and would found an empty one; "+
		"set join, with token-file or cluster-token-file, or unset %[2]s to start alone (docs/reference/etcd-settings.md)", ErrConfig, variable, reason)
}
