// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/rpcerror"
)

// respond returns the response to a request from the copy of its range, or nil if the
// member has to respond. known reports whether there is a copy, open or not.
func (s *readSession) respond(ctx context.Context, r *pb.RangeRequest) (response *message, known bool) {
	all, header, known := s.lend(ctx, rangeKey{string(r.Key), string(r.RangeEnd)})
	if header == nil {
		return nil, known
	}
	s.proxy.responded.note(header.Revision)
	response, err := all.respond(r, header)
	if err != nil {
		return nil, true
	}
	s.proxy.onCached()
	return response, true
}

// lend returns the records of a range and the header for their revision. The header is
// nil if the member has to respond.
func (s *readSession) lend(ctx context.Context, key rangeKey) (all records, header *pb.ResponseHeader, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.copies[key]
	if c == nil {
		return nil, nil, false
	}
	now := time.Now()
	isAlone := now.Sub(s.lastRead) > maxStaleness // a check for a single read costs more than the read
	c.lastRead, c.unread, s.lastRead = now, 0, now
	s.recent.MoveToFront(c.place)
	if isAlone && s.age(now) > maxStaleness || !s.prove(ctx, c) {
		return nil, nil, true
	}
	c.lent = true
	return c.records, &pb.ResponseHeader{
		ClusterId: s.header.ClusterId, MemberId: s.header.MemberId, Revision: c.revision, RaftTerm: s.header.RaftTerm,
	}, true
}

// age returns the time since the last check. While a machine is suspended, only its wall
// clock advances.
func (s *readSession) age(now time.Time) time.Duration {
	return max(now.Sub(s.checked), now.Round(0).Sub(s.checked.Round(0)))
}

// prove returns true when a copy is new enough for a read that begins now. Otherwise it
// asks the member for what is missing, and waits a moment. Reads that wait together
// cause one request. The caller holds mu, which prove releases while it waits.
func (s *readSession) prove(ctx context.Context, c *rangeCopy) bool {
	newest, began := s.proxy.responded.state(), time.Now()
	for now := began; !s.ended && c.open; now = time.Now() {
		age := s.age(now)
		isChecked := age <= maxStaleness && s.checked.After(newest.time)
		if isChecked && c.revision >= max(newest.revision, s.revision) {
			if age > maxStaleness/2 {
				s.requestCheck(now)
			}
			return true
		}
		if isChecked && !s.progressKnown.Before(began) {
			return false // the member itself is behind
		}
		asked := began
		if isChecked {
			asked = s.requestProgress(now)
		} else {
			asked = s.requestCheck(now)
		}
		if asked.After(began) {
			asked = began
		}
		if !s.wait(ctx, maxProof-now.Sub(asked)) {
			return false
		}
	}
	return false
}

// wait waits for a change of the session. It returns false if there is none in time.
func (s *readSession) wait(ctx context.Context, limit time.Duration) bool {
	if limit <= 0 {
		return false
	}
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	changed := s.changed
	s.mu.Unlock()
	defer s.mu.Lock()
	select {
	case <-changed:
		return true
	case <-time.After(limit):
	case <-ctx.Done():
	}
	return false
}

// requestProgress asks up to which revision the member has sent all events, unless a
// response is in flight. It returns when that was asked.
func (s *readSession) requestProgress(now time.Time) time.Time {
	if s.progressAsked.IsZero() {
		s.progressAsked = now
		s.request(progressRequest())
	}
	return s.progressAsked
}

// requestCheck starts a check unless one runs, and returns when it began. It returns the
// zero time if the last one has just failed.
func (s *readSession) requestCheck(now time.Time) time.Time {
	if s.checkBegan.IsZero() && now.Sub(s.checkFailed) > sessionPause {
		s.checkBegan = now
		signal(s.checks)
	}
	return s.checkBegan
}

func (s *readSession) runChecks(ctx context.Context) error {
	for {
		select {
		case <-s.checks:
			if err := s.check(ctx); err != nil && !rpcerror.Unserved(err) { // there may be no quorum
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// check asks the member for the cluster's revision and the auth revision. The
// member makes sure that it has all changes that are committed.
func (s *readSession) check(ctx context.Context) error {
	newest, began := s.proxy.responded.state(), time.Now()
	now, err := s.proxy.authStatus(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.notify()
	s.checkBegan, s.checkFailed = time.Time{}, time.Time{}
	if err != nil {
		s.checkFailed = time.Now()
		return err
	}
	rights, isFirst := rights{now.Enabled, now.AuthRevision}, s.header == nil
	isRestored := now.Header.GetRevision() < newest.revision
	if isRestored {
		s.proxy.responded.restart()
	}
	switch {
	case isFirst:
		s.header, s.rights = now.Header, rights
	case isRestored:
		return errHistory
	case !s.isMember(now.Header):
		return errMember
	case s.rights != rights:
		return errRights
	}
	s.checked, s.revision = began, now.Header.Revision
	return nil
}

// authStatus is a linearizable read that every user may make.
func (p *Proxy) authStatus(ctx context.Context) (*pb.AuthStatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, maxStaleness)
	defer cancel()
	return pb.NewAuthClient(p.conn).AuthStatus(ctx, new(pb.AuthStatusRequest), callOptions...)
}
