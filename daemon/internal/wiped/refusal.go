// SPDX-License-Identifier: Apache-2.0

package wiped

import (
	"fmt"

	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/internal/reason"
)

const advice = "to join that cluster, run cleatctl invite there and the printed command here, " +
	"after cleatctl member remove if it still lists a lost member; " +
	"if it is lost, stop cleatd on its members and here, and run cleatd restore; " +
	"to serve a new cluster here instead, run cleatctl recover --force-new-cluster"

// AllowedMethods returns the admin calls that report the state Wiped or lead out of it. Any other
// would pass off the new cluster's certificates, tokens or backups as those of the old one.
func AllowedMethods() []string {
	return []string{
		admin.Admin_Status_FullMethodName,
		admin.Admin_Join_FullMethodName,
		admin.Admin_LogInAgent_FullMethodName,
		admin.Admin_Recover_FullMethodName,
		admin.Admin_Reload_FullMethodName,
		admin.Admin_DeleteKept_FullMethodName,
	}
}

// Refusal returns the response of a wiped member to all requests but AllowedMethods. It is nil for
// any other member.
func (g *Guard) Refusal() error {
	if !g.member.State.Withholds() {
		return nil
	}
	return reason.Error(codes.Unavailable, reason.NotServing, fmt.Sprintf("cleat: %s: %s", g.config.Note, advice))
}

// Notices reports a wiped member, and settings with which a new machine would pose as the cluster.
// Once the lost member is removed, nobody dials its address, so join has the only sign that is left.
func (g *Guard) Notices() []*admin.Notice {
	m := g.member
	if m.State == lifecycle.Wiped {
		return []*admin.Notice{{Check: "cluster", Fault: true, What: g.config.Note, Advice: advice}}
	}
	if m.Config().CertFile == "" || len(m.Node.Members()) < 2 {
		return nil
	}
	join, err := credential.JoinAddresses(m.Config())
	if len(join) > 0 || err != nil { // a new machine does not start with a bad credential
		return nil
	}
	return []*admin.Notice{{
		Check: "join",
		What: "cert-file is set and join is not, so a new or reinstalled machine with these settings " +
			"would serve an empty cluster that clients take for this one",
		Advice: "set join to the peer addresses of the members, and reload cleatd",
	}}
}
