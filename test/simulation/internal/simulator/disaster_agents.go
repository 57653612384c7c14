// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

func (a *aftermath) agents() []*machine {
	return slices.DeleteFunc(slices.Clone(a.machines), func(m *machine) bool { return m.role != agent })
}

// awaitAgents requires that writes and watches go on through all agents. It then repeats a
// read until they cache it.
func (a *aftermath) awaitAgents() {
	for _, m := range a.agents() {
		a.insist(ruleOneHistory, fmt.Sprint("the clients of ", m), func(context.Context) error {
			header, err := a.put(m, 0)
			time.Sleep(5 * time.Millisecond) // on the simulated clock
			if err == nil && (header.ClusterId != a.current.id || !a.watches(m, a.current, header.Revision)) {
				err = fmt.Errorf("cluster %x responds, and no watcher has revision %d of %s", header.ClusterId, header.Revision, a.current)
			}
			return err
		})
		for range 11 {
			a.read(a.conn(m), true, 100*time.Millisecond)
			a.read(a.socket(m), true, 100*time.Millisecond)
		}
	}
}

// checkCaches reads as both users of each agent, of which one may still wait for a member
// that is gone. Once the other has a response of the current cluster, no cache is current.
func (a *aftermath) checkCaches() {
	for _, m := range a.agents() {
		users := []*grpc.ClientConn{a.conn(m), a.socket(m)}
		for try := range 4 { // a request may only find its connection broken
			if a.read(users[try%2], false, 300*time.Millisecond) != a.current {
				continue
			}
			if h := a.read(users[1-try%2], true, 200*time.Millisecond); h == a.former && h.silent {
				a.failf(ruleOneHistory, "%s reads from %s, which is gone, after a response of %s", m, h, a.current)
			}
			break
		}
	}
}

// noteOutage is called when the current cluster has lost its quorum, and before it has a
// successor. Clients then ask the agents for watches from revisions that they remember.
func (a *aftermath) noteOutage() {
	a.current.silent = !slices.ContainsFunc(a.members(), func(m *machine) bool { return m.holds == 0 })
	for _, m := range a.agents() {
		if a.watches(m, a.current, 0) { // so the agent knows to which cluster the revisions belong
			for _, back := range []int64{a.Int64N(3), a.Int64N(30)} {
				go a.watch(&watcher{agent: m, cluster: a.current.id, start: max(1, a.current.revision()-back)})
			}
		}
	}
	time.Sleep(10 * time.Millisecond) // no fault delays the requests
}

// logInAgain gives the agents the addresses of the current cluster, and a second user for
// their sockets. One that refuses the cluster's CA is set up anew.
func (a *aftermath) logInAgain(at *machine) {
	for _, m := range a.agents() {
		a.insist(ruleProcedure, fmt.Sprint("the login of ", m), func(ctx context.Context) error {
			err := m.logInAt(ctx, at, []string{"root"})
			if says(err, "another cluster") {
				m.kill()
				m.empty()
				delete(m.settings, "listen-agent")
				err = a.logIn(ctx, m)
			}
			if err == nil {
				_, err = pb.NewAuthClient(a.conn(at)).RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "root"})
			}
			if unlessSays(err, "already exists") != nil {
				return err
			}
			return m.logInSecondUser(ctx, at)
		})
	}
}

func (m *machine) logInAt(ctx context.Context, at *machine, user []string, rule ...string) error {
	output, err := at.cleatctl(ctx, append([]string{"token", "create", "--client"}, user...)...)
	if err == nil {
		_, err = m.cleatctl(ctx, slices.Concat([]string{"login", "--agent"}, rule, []string{"--token", tokenPattern.FindString(output), at.address(caPort)})...)
	}
	return err
}

func (m *machine) logInSecondUser(ctx context.Context, at *machine) error {
	return m.logInAt(ctx, at, []string{"witness", "--role", "root"}, "--for", "root")
}

// spreadUsers tries to connect the two users of an agent to different members, so that a
// disaster hits them differently. It returns the member of the first, or else any.
func (a *aftermath) spreadUsers() *machine {
	members := shuffled(a.dice, a.members())
	for _, m := range a.agents() {
		header, _ := a.put(m, 0) // nil matches no member
		i := slices.IndexFunc(members, func(o *machine) bool { return o.served.member == header.GetMemberId() })
		if i < 0 || len(votersOf(a.except(members[i]))) == 0 {
			continue
		}
		heal := cut(linksBetween([]*machine{m}, members[i:i+1]))
		a.insist(ruleProcedure, fmt.Sprint("the login of ", m), func(ctx context.Context) error {
			return m.logInSecondUser(ctx, pick(a.dice, votersOf(a.except(members[i]))...))
		})
		a.read(a.socket(m), false, 300*time.Millisecond)
		heal()
		return members[i]
	}
	return members[0]
}
