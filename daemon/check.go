// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"io/fs"

	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/settings"
)

// Check returns the configuration, given as to [settings.Load], and all problems
// that would prevent a start, as far as they show without starting. It writes
// nothing and opens no listener. Errors wrap ErrConfig and are
// settings.Problems.
func Check(path string, environ []string, flags map[string]string) (settings.Config, error) {
	c, err := settings.Load(path, environ, flags)
	var found settings.Problems
	if err != nil && !errors.As(err, &found) {
		return c, err
	}
	add := func(setting string, err error) {
		if err != nil {
			found = append(found, settings.Problem{Setting: setting, Text: trimErrConfig(err)})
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

// checkJoin returns why a new member cannot join as the settings say.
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

// trimErrConfig returns the text of an error without the prefix of ErrConfig.
func trimErrConfig(err error) string {
	text, prefix := err.Error(), ErrConfig.Error()+": "
	if len(text) > len(prefix) && text[:len(prefix)] == prefix {
		return text[len(prefix):]
	}
	return text
}
