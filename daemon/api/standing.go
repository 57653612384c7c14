// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/reason"
)

// A member that cannot serve while the others can must take no clients from the network.
// An error is not enough: etcd's Go client rotates over all endpoints that have accepted its
// connection, and never repeats a write. So such a member turns clients away:
//
//   - A new gRPC connection is closed before its HTTP/2 handshake is complete.
//   - An open one gets GOAWAY. Its streams and its waits for locks are canceled, and its other calls may finish.
//   - Requests that come through net/http get Unavailable. Their connections stay,
//     because health checks and metrics use them too.
//
// The Unix socket is exempt. Its clients have no other member, and the administrator needs it.

// Standing says whether a member takes clients from the network.
type Standing int32

// The standings. A client that finds a member Undecided waits until the standing changes.
const (
	Serving Standing = iota
	Undecided
	Behind
	Superseded
)

var standingErrors = [...]error{
	Serving: nil,
	Undecided: reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this member has started, and does not know yet how far it is behind its leader: "+
			"use another member, or try again later"),
	Behind: reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this member is far behind its leader, and takes no clients until it has caught up: "+
			"use another member, or try again later"),
	Superseded: reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this member takes no clients, because another one was recovered as a new cluster: "+
			"use that cluster; cleatctl status on this member's machine names it"),
}

// standing is the server's current Standing.
type standing struct {
	current atomic.Int32
	decided chan struct{} // closed when current is no longer Undecided
	decide  func()        // closes it, once
}

func newStanding(initial Standing) *standing {
	s := &standing{decided: make(chan struct{})}
	s.decide = sync.OnceFunc(func() { close(s.decided) })
	s.current.Store(int32(initial))
	return s
}

func (s *standing) set(next Standing) (previous Standing) {
	defer s.decide()
	return Standing(s.current.Swap(int32(next)))
}

// refusal returns why clients from the network are not served now, or nil.
func (s *standing) refusal() error { return standingErrors[s.current.Load()] }

// undecidedTimeout limits the wait for the first standing. That takes milliseconds if the
// member is near its leader, and otherwise a third of the request timeout.
const undecidedTimeout = 5 * time.Second

// awaitRefusal is refusal, except that it waits a while if the member is Undecided.
func (s *standing) awaitRefusal(ctx context.Context) error {
	if Standing(s.current.Load()) == Undecided {
		select {
		case <-s.decided:
		case <-time.After(undecidedTimeout):
		case <-ctx.Done():
		}
	}
	return s.refusal()
}

// check returns why a call is turned away, or nil.
func (s *standing) check(ctx context.Context, from *admission.Peer, e exposure) error {
	if from.Remote == "" || e == toEverybody {
		return nil
	}
	return s.awaitRefusal(ctx)
}

// Standing returns what SetStanding has set last, or Config.Standing.
func (s *Server) Standing() Standing { return Standing(s.replica.standing.current.Load()) }

// SetStanding takes clients from the network again, or turns them away. next is not Undecided.
func (s *Server) SetStanding(next Standing) {
	s.limitsMu.Lock()
	defer s.limitsMu.Unlock()
	if previous := s.replica.standing.set(next); previous != Serving || next == Serving {
		return
	}
	s.start()
	s.networkGRPC.Replace(s.newNetworkServer(s.maxMessageBytes))
	s.streams.cancelWhere(standingErrors[next], func(n streamNeeds) bool { return n.network })
}
