// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/auth"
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
	m, err := readMember(c.DataDir)
	isAgent, _ := agent.Exists(filepath.Join(c.DataDir, agentDir)) // if it is unreadable, so is member.json
	switch {
	case isAgent:
	case errors.Is(err, fs.ErrNotExist): // the first start, which may join a cluster
		add("", checkJoin(&c))
		add("", checkForeignFiles(&c))
	case err != nil:
		add("data-dir", err)
	default:
		d := dataDir{path: c.DataDir, member: m}
		add("", d.checkRaftLog(c.RaftLog))
	}
	return c, found.ErrorOrNil()
}

// checkJoin returns why a new member cannot join as the settings say.
func checkJoin(c *settings.Config) error {
	_, err := clusterToken(c)
	if err != nil && !errors.Is(err, errNoClusterToken) {
		return err
	}
	addresses, joinErr := joinAddresses(c)
	if joinErr != nil || len(addresses) == 0 || err == nil && c.TokenFile == "" {
		return joinErr
	}
	_, err = joinToken(c, addresses)
	return err
}

func readMember(dir string) (m memberFile, err error) {
	raw, err := os.ReadFile(filepath.Join(dir, "member.json"))
	if err != nil {
		return m, err
	}
	return m, json.Unmarshal(raw, &m)
}

// trimErrConfig returns the text of an error without the prefix of ErrConfig.
func trimErrConfig(err error) string {
	text, prefix := err.Error(), ErrConfig.Error()+": "
	if len(text) > len(prefix) && text[:len(prefix)] == prefix {
		return text[len(prefix):]
	}
	return text
}
