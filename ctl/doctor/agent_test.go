// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

func TestAdvise_JudgesAnAgentByItsConnections(t *testing.T) {
	now := time.Now()
	user := func(end time.Duration, connected bool, problem, renewal string) *admin.AgentUser {
		return &admin.AgentUser{Name: "web", Connected: connected, Problem: problem, Renewal: renewal,
			Certificate: &admin.Certificate{NotAfter: timestamppb.New(now.Add(end))}}
	}
	for _, c := range []struct {
		name  string
		user  *admin.AgentUser
		grade Grade // "": no finding
		want  string
	}{
		{"a connected user", user(time.Hour, true, "", ""), "", ""},
		{"no connection", user(time.Hour, false, "the agent reaches no member at https://db:2379: no response yet", ""), Fault, "reaches no member at https://db:2379"},
		{"a revoked certificate", user(time.Hour, false, "the certificate was refused: run cleatctl login --agent again", ""), Fault, "run cleatctl login --agent again"},
		{"an expired certificate", user(-time.Hour, true, "", ""), Fault, "the certificate of user web expired on "},
		{"a failed renewal", user(time.Hour, true, "", "nobody answers"), Warning, "cannot be renewed: nobody answers"},
	} {
		found := Advise(&admin.StatusResponse{Agent: &admin.Agent{Users: []*admin.AgentUser{c.user}}}, now)
		if c.grade == "" && len(found) == 0 {
			continue
		}
		if len(found) != 1 || found[0].Grade != c.grade || !strings.Contains(found[0].String(), c.want) {
			t.Errorf("%s: %v, want a %s with %q", c.name, found, c.grade, c.want)
		}
	}
}
