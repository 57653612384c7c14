// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testprocess"
)

var phase = flag.Duration("phase", 30*time.Second,
	"how long TestTeams measures the idle cluster, and continues after the noisy user has reached its limits")

// Each team is a user and a role of that name, which may read and write the prefix /NAME/.
var teams = []string{"east", "west", "locks", "noisy"}

// limits follow the noisy user's role in the access file. Two cores must be able to exceed its
// rate. Lease grants count for it, so the leak takes about four minutes.
const limits = `    rate: {writes: 500, bytes: 5MB}
quotas:
  /noisy/: 400MB
`

// memoryBytes lets a member that is full of watchers and leases still serve the pages of the
// noisy user's list. More would only make the leaks take longer.
const memoryBytes = 800 << 20

// Two kube-apiservers and a lock holder work first alone, and then beside a noisy user. The table that
// the test prints is that of docs/performance.md, which also describes the method.
func TestTeams_NoisyUserFailsNoRequestOfOthers(t *testing.T) {
	if *storeNames == "" {
		t.Skip("it takes minutes: run make compare-teams")
	}
	var results latencyTable
	var rampUp time.Duration // until the noisy user has reached cleat's limits; etcd gets as long
	for _, name := range choose(t, *storeNames, starters) {
		t.Run(name, func(t *testing.T) {
			s := startSharedStore(t, name)
			tenants := []tenant{startControlPlane(t, s, "east", "6443"), startControlPlane(t, s, "west", "6444"),
				startLockHolder(t, s)}
			n := newNoisyUser(t, s)

			idle := measure(t, tenants, func() { <-time.After(*phase) })
			disturbed := measure(t, tenants, func() {
				defer n.start(t)()
				if s.cleatd == nil {
					<-time.After(rampUp + *phase)
					return
				}
				rampUp = n.awaitLimits(t)
				lists := n.count(listing).succeeded()
				<-time.After(*phase)
				if n.count(listing).succeeded() == lists {
					t.Error("no list of the noisy user has succeeded while it was at its limits")
				}
			})
			t.Logf("the noisy user ran for %v:\n%v", (rampUp + *phase).Round(time.Second), n)
			for i, r := range []*recording{idle, disturbed} {
				title := name + []string{", idle", ", noisy user"}[i]
				results.add(title, r)
				if failures := r.failures(); failures != "" && s.cleatd != nil {
					t.Errorf("%s: requests have failed:\n%s", title, failures)
				} else if failures != "" { // etcd is only measured
					t.Logf("%s: requests have failed:\n%s", title, failures)
				}
			}
		})
	}
	fmt.Print(results)
}

// startSharedStore returns a store with the teams and with authentication. Its data is on a disk,
// because the noisy user may fill etcd's quota of 2 GiB on each member.
func startSharedStore(t *testing.T, name string) *store {
	t.Helper()
	dir := testprocess.TempDir(t)
	if name == "etcd" {
		s := startStore(t, dir, startEtcd)
		if err := addTeamsToEtcd(t.Context(), s.client(t, s.tls)); err != nil {
			t.Fatal(err)
		}
		return s
	}
	s := startStore(t, dir, startCleat, fmt.Sprint("--memory-bytes=", memoryBytes))
	s.cleatd.Ctl(t, "access", "apply", "--yes", testca.Write(t, dir+"/access.yaml", accessFile()))
	return s
}

func accessFile() []byte {
	var users, roles strings.Builder
	for _, team := range teams {
		fmt.Fprintf(&users, "  %s: {roles: [%[1]s]}\n", team)
		fmt.Fprintf(&roles, "  %s:\n    permissions:\n      - {allow: readwrite, prefix: /%[1]s/}\n", team)
	}
	return fmt.Appendf(nil, "authentication: true\nusers:\n  root: {roles: [root]}\n%sroles:\n%s%s",
		&users, &roles, limits)
}

func addTeamsToEtcd(ctx context.Context, c *clientv3.Client) (all error) {
	note := func(_ any, err error) { all = errors.Join(all, err) }
	for _, name := range append([]string{"root"}, teams...) {
		note(c.RoleAdd(ctx, name))
		note(c.UserAddWithOptions(ctx, name, "", &clientv3.UserAddOptions{NoPassword: true}))
		note(c.UserGrantRole(ctx, name, name))
	}
	for _, name := range teams {
		prefix, both := "/"+name+"/", clientv3.PermissionType(clientv3.PermReadWrite)
		note(c.RoleGrantPermission(ctx, name, prefix, clientv3.GetPrefixRangeEnd(prefix), both))
	}
	note(c.AuthEnable(ctx))
	return all
}
