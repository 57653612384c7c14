// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestRules_StayUntilTheMachineBecomesAnAgent(t *testing.T) {
	for name, c := range map[string]struct {
		next files
		stay bool
	}{
		"a restart":           {files{}, true},
		"a join":              {files{"joining/member.json": joinedJSON, "joining/pki/": ""}, true},
		"a login as an agent": {files{"agent/agent.json": agentJSON}, false},
	} {
		path := testprocess.MemoryDir(t)
		files{"member.json": founderJSON, "state/": "", rulesFile: agentJSON}.writeTo(t, path)
		c.next.writeTo(t, path)
		d := mustOpenDir(t, path)
		if exists(d.RulesPath()) != c.stay {
			t.Errorf("after %s, the rules stay: %v", name, !c.stay)
		}
		d.Close()
	}
}
