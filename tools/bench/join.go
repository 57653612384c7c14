// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// join adds an empty member to the cluster and returns when it serves a linearizable
// get. The session neither measures that member nor closes it.
func (s *session) join(ctx context.Context, m *member) error {
	m.cluster, m.tls, m.joining = append(slices.Clone(s.cluster), m), s.member.tls, true
	// After a snapshot, etcd 3.7.3 does not start to serve until it has applied one more entry.
	put := func() error { return s.putWithRetry(ctx, 0, "joining", "") }
	return pollWhile(ctx, 50*time.Millisecond, put, func(ctx context.Context) error {
		if err := m.add(ctx, s, m); err != nil {
			return err
		}
		return m.waitReady(ctx)
	})
}

// addCleat starts a member and joins it. Until then it has a CA of its own, so no
// client of the cluster can take its empty store for the cluster's.
func addCleat(ctx context.Context, s *session, m *member) error {
	if err := m.start(); err != nil {
		return err
	}
	join, err := s.member.invite(ctx, s.settings, 1)
	if err != nil {
		return err
	}
	if err := m.waitHealthy(ctx, s.settings); err != nil {
		return err
	}
	_, err = m.ctl(ctx, s.settings, slices.Insert(join, 1, "--no-wait")...)
	return err
}

// invite returns the arguments of cleatctl with which n members can join.
func (m *member) invite(ctx context.Context, s settings, n int) ([]string, error) {
	out, err := m.ctl(ctx, s, "invite", fmt.Sprintf("--uses=%d", n))
	if err != nil {
		return nil, err
	}
	join := strings.Fields(string(out))
	if len(join) < 2 || join[1] != "join" {
		return nil, fmt.Errorf("cleatctl invite printed %q, want a join command", out)
	}
	return join[1:], nil
}

func (m *member) waitHealthy(ctx context.Context, s settings) error {
	return m.retry(ctx, func() error {
		_, err := m.ctl(ctx, s, "endpoint", "health")
		return err
	})
}

// addEtcd adds a learner, as cleat does: a second voter would cost the leader its quorum.
// It promotes the learner, because etcd's learners serve no linearizable gets.
func addEtcd(ctx context.Context, s *session, m *member) error {
	added, err := s.clients[0].MemberAddAsLearner(ctx, []string{"https://" + m.peerAddress})
	if err != nil {
		return err
	}
	if err := m.start(); err != nil {
		return err
	}
	if err := m.waitServing(ctx, true); err != nil {
		return err
	}
	return m.retry(ctx, func() error {
		_, err := s.clients[0].MemberPromote(ctx, added.Member.ID)
		return err
	})
}

// remove undoes join. It retries, because etcd refuses in a member's first seconds.
func (s *session) remove(ctx context.Context, m *member) error {
	list, err := s.clients[0].MemberList(ctx)
	if err != nil {
		return err
	}
	for _, each := range list.Members {
		if each.Name == m.memberName() {
			return s.member.retry(ctx, func() error { return m.drop(ctx, s, each.ID) })
		}
	}
	return fmt.Errorf("%s is not among the members %v", m.memberName(), list.Members)
}

// dropCleat uses the socket: the clients' certificate may not change the membership.
func dropCleat(ctx context.Context, s *session, id uint64) error {
	_, err := s.member.ctl(ctx, s.settings, "member", "remove", fmt.Sprintf("%x", id))
	return err
}

func dropEtcd(ctx context.Context, s *session, id uint64) error {
	_, err := s.clients[0].MemberRemove(ctx, id)
	return err
}
