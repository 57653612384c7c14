// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestRules_StayOnlyWhileTheMachineIsAMemberOfItsCluster(t *testing.T) {
	foreignJSON := strings.Replace(joinedJSON, `"cluster_id":"1"`, `"cluster_id":"9"`, 1)
	for name, c := range map[string]struct {
		next files
		stay bool
	}{
		"a restart":                   {files{}, true},
		"a join of the same cluster":  {files{"joining/member.json": joinedJSON, "joining/pki/": ""}, true},
		"a join of another cluster":   {files{"joining/member.json": foreignJSON, "joining/pki/": ""}, false},
		"a join that is not complete": {files{"joining/member.json": foreignJSON}, true},
		"a login as an agent":         {files{"agent/agent.json": agentJSON}, false},
	} {
		path := testprocess.MemoryDir(t)
		files{"member.json": founderJSON, "state/": "", rulesFile: agentJSON}.writeTo(t, path)
		c.next.writeTo(t, path)
		d := mustOpenDir(t, path)
		if exists(d.RulesPath()) != c.stay {
			t.Errorf("after %s, the rules stay: %v", name, !c.stay)
		}
		must(t, d.Found(Founding{RaftLog: "wal"}))
		if exists(d.RulesPath()) {
			t.Errorf("after %s and a founding, the rules stay", name)
		}
		d.Close()
	}
}
