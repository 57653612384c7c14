// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/etcdflags"
)

// Check returns the configuration, given as to [settings.Load], and all problems
// that would prevent a start, as far as they show without starting. It writes
// nothing and opens no listener. Errors wrap ErrConfig and are
// settings.Problems, with the exception that Load makes.
func Check(path string, environ []string, flags map[string]string) (settings.Config, error) {
	c, err := settings.Load(path, environ, flags)
	var found settings.Problems
	if err != nil && !errors.As(err, &found) {
		return c, err
	}
	add := func(setting string, err error) {
		if err != nil {
			found = append(found, settings.Problem{Setting: setting, Text: strings.TrimPrefix(err.Error(), ErrConfig.Error()+": ")})
		}
	}
	_, err = auth.ParseTokenSetting(c.TokenSetting())
	add("auth-token", err)
	add("", CheckEtcdVariables(&c, environ))
	dir, err := datadir.Inspect(c.DataDir)
	switch {
	case dir.IsAgent():
	case errors.Is(err, fs.ErrNotExist): // the first start, which may join a cluster
		add("", checkJoin(&c))
		add("", datadir.CheckForeignFiles(&c))
	case err != nil:
		add("data-dir", err)
	default:
		add("", dir.CheckRaftLog(c.RaftLog))
	}
	return c, found.ErrorOrNil()
}

func checkJoin(c *settings.Config) error {
	_, err := credential.ClusterToken(c)
	if err != nil && !errors.Is(err, credential.ErrNoClusterToken) {
		return err
	}
	addresses, joinErr := credential.JoinAddresses(c)
	if joinErr != nil || len(addresses) == 0 || err == nil && c.TokenFile == "" {
		return joinErr
	}
	_, err = credential.JoinToken(c, addresses)
	return err
}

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
