// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"
)

// join adds an empty member to the cluster and returns when it serves a linearizable
// get. The member may have caught up earlier. The session neither measures that member
// nor closes it.
func (s *session) join(ctx context.Context, m *member) (caughtUp time.Duration, err error) {
	m.cluster, m.tls, m.joining = append(slices.Clone(s.cluster), m), s.member.tls, true
	// After a snapshot, etcd 3.7.3 does not start to serve until it has applied one more entry.
	put := func() error { return s.putWithRetry(ctx, 0, "joining", "") }
	err = pollWhile(ctx, joinInterval, put, func(ctx context.Context) error {
		start := time.Now()
		end, err := m.add(ctx, s, m)
		caughtUp = end.Sub(start)
		return err
	})
	return caughtUp, err
}

const joinInterval = 50 * time.Millisecond

// addCleat starts a member and joins it. Until then it serves no client.
func addCleat(ctx context.Context, s *session, m *member) (caughtUp time.Time, err error) {
	if err := m.start(); err != nil {
		return caughtUp, err
	}
	join, err := s.member.invite(ctx, s.settings, 1)
	if err != nil {
		return caughtUp, err
	}
	if err := m.waitListening(ctx); err != nil {
		return caughtUp, err
	}
	if _, err := m.ctl(ctx, s.settings, slices.Insert(join, 1, "--no-wait")...); err != nil {
		return caughtUp, err
	}
	err = m.waitReady(ctx)
	return time.Now(), err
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

// waitListening returns when cleatd accepts commands on its socket.
func (m *member) waitListening(ctx context.Context) error {
	return m.retry(ctx, func() error {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", m.socket())
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// addEtcd adds a learner, as cleat does: a second voter would cost the leader its quorum.
// It promotes the learner, because etcd's learners serve no linearizable gets.
//
// A new etcd member often serves nothing until the proposal of its name has timed out,
// after a multiple of 7 s. That is no cost of catching up, so its applied index decides.
func addEtcd(ctx context.Context, s *session, m *member) (caughtUp time.Time, err error) {
	m.metricsAddress, err = unusedAddress()
	if err != nil {
		return caughtUp, err
	}
	leader, err := s.clients[0].Status(ctx, s.member.address)
	if err != nil {
		return caughtUp, err
	}
	added, err := s.clients[0].MemberAddAsLearner(ctx, []string{"https://" + m.peerAddress})
	if err != nil {
		return caughtUp, err
	}
	if err := m.start(); err != nil {
		return caughtUp, err
	}
	if err := m.retry(ctx, func() error {
		time.Sleep(joinInterval) // The applied index can only be polled, and faster polling would slow the member down.
		return checkApplied(ctx, "http://"+m.metricsAddress+"/metrics", leader.RaftIndex)
	}); err != nil {
		return caughtUp, err
	}
	caughtUp = time.Now()
	if err := m.retry(ctx, func() error {
		_, err := s.clients[0].MemberPromote(ctx, added.Member.ID)
		return err
	}); err != nil {
		return caughtUp, err
	}
	return caughtUp, m.waitReady(ctx)
}

// checkApplied returns an error unless etcd's metrics show that it has applied an index.
func checkApplied(ctx context.Context, url string, index uint64) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	request.Header.Set("Accept-Encoding", "identity")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	_, rest, _ := strings.Cut(string(metrics), "\netcd_server_proposals_applied_total ")
	var applied float64
	if _, err := fmt.Sscan(rest, &applied); err != nil {
		return fmt.Errorf("find the applied index in %s: %w", url, err)
	}
	if applied < float64(index) {
		return fmt.Errorf("the applied index is %.0f, want %d", applied, index)
	}
	return nil
}

// remove undoes the join of a member of cleat. It uses the socket: the clients' certificate
// may not change the membership.
func (s *session) remove(ctx context.Context, m *member) error {
	list, err := s.clients[0].MemberList(ctx)
	if err != nil {
		return err
	}
	for _, each := range list.Members {
		if each.Name == m.memberName() {
			return s.member.retry(ctx, func() error {
				return errorOf(s.member.ctl(ctx, s.settings, "member", "remove", fmt.Sprintf("%x", each.ID)))
			})
		}
	}
	return fmt.Errorf("%s is not among the members %v", m.memberName(), list.Members)
}
