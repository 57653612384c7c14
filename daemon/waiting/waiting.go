// SPDX-License-Identifier: Apache-2.0

// Package waiting is the role of a machine that serves no data: it has no cluster yet, waits for its
// peers, is logged out, or has a member that waits for its repair.
//
//	cleatctl init, cleatd --init-if-empty ──┬─► the first member of a new cluster (found.go)
//	the settings (search.go) ─┬─ bootstrap ─┘
//	                          └─ token ─────┐
//	cleatctl join, cleatctl login --agent ──┴─► a member or an agent of an existing cluster
//
// The [Server] says what the machine waits for and what to do, in its status and in the refusal of
// every request that it does not serve.
//
// The invariant: an empty data directory is no reason to found a cluster. It may be that of a new
// machine, of one that has lost its disk, or of one whose disk is not mounted, and only the operator
// knows which. Until a founding or an admission, the machine has no ID, no CA and no cluster key, so
// copies of its disk share nothing.
//
// Package membership talks to other machines, and package process changes the directory's owner.
// Package repair runs a repair behind the same Server. Package daemon starts and stops the role.
package waiting

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/reason"
)

// Why says what a machine waits for.
type Why struct {
	What   string // a sentence without a full stop
	Advice string // the next step
}

func (w Why) String() string { return w.What + ": " + w.Advice }

// Server is one run of the role. It is safe for concurrent use.
type Server struct {
	tasks   *process.Tasks
	facts   lifecycle.Facts
	reason  lifecycle.Reason
	version string
	started time.Time
	why     atomic.Pointer[Why] // nil until the first Report, which precedes Serve
	socket  *grpc.Server        // nil until Serve
	sockets []net.Listener      // its listeners

	attempting sync.Mutex // held during an attempt, and while attempts are paused

	mu        sync.Mutex         // guards the fields below
	pauses    int                // the callers of Pause that have not resumed
	interrupt context.CancelFunc // cancels the latest attempt; nil before the first
	logged    Why
	loggedAt  time.Time
}

// New returns the server of a machine whose facts give the state lifecycle.Waiting.
func New(tasks *process.Tasks, f lifecycle.Facts, version string) *Server {
	return &Server{tasks: tasks, facts: f, reason: f.Reason(), version: version, started: time.Now()}
}

// NewForRepair returns the server of a machine whose member is corrupt.
func NewForRepair(tasks *process.Tasks, version string) *Server {
	return &Server{tasks: tasks, reason: lifecycle.Repairing, version: version, started: time.Now()}
}

// Serve serves the Unix socket, and returns at once. Report must have been called.
func (s *Server) Serve(run context.Context) {
	s.serveSocket(run)
	s.tasks.Supervise(run, "status", func(ctx context.Context) error {
		return s.tasks.Systemd.ReportStatus(ctx, s.StatusText)
	})
}

// logInterval throttles the log of reasons, which may differ only in a port or a remaining time.
const logInterval = 10 * time.Second

// Report sets what the machine waits for, and logs it if it is new.
func (s *Server) Report(why Why) {
	s.why.Store(&why)
	s.mu.Lock()
	defer s.mu.Unlock()
	if why != s.logged && time.Since(s.loggedAt) >= logInterval {
		s.logged, s.loggedAt = why, time.Now()
		s.tasks.Log.Warn("waiting", "reason", why.What, "advice", why.Advice)
	}
}

// Announce is Report without the log, for a reason that the first attempt will replace.
func (s *Server) Announce(why Why) { s.why.Store(&why) }

// StatusText is the line that systemctl status shows.
func (s *Server) StatusText() string {
	return s.tasks.StatusLine([]string{"waiting: " + s.why.Load().String()})
}

// Refusal is the response to a call that the role does not serve.
func (s *Server) Refusal(code codes.Code) *status.Status {
	cause := reason.NoCluster
	if s.reason == lifecycle.Repairing {
		cause = reason.MemberCorrupt
	}
	return status.Convert(reason.Error(code, cause, s.why.Load().String()))
}

// RefuseUnimplemented returns the function for RegisterPartial that replaces the error of a method
// which the role lacks. The code must never stay Unimplemented: callers take that for an older version.
func (s *Server) RefuseUnimplemented(code codes.Code) func(error) error {
	return func(err error) error {
		if status.Code(err) != codes.Unimplemented {
			return err
		}
		return s.Refusal(code).Err()
	}
}

// Problem returns the fault that the status and the metrics report.
func (s *Server) Problem() *health.Problem {
	if s.reason == lifecycle.Repairing {
		return health.WaitsForRepair
	}
	return health.WaitsForCluster
}

// Attempt runs try, by which the machine gets a new identity without an administrator. It holds the
// right to change the directory's owner meanwhile. It returns nil without calling try if an administrator
// is making such a change, and cancels try if one asks to: an attempt may wait for dead addresses most
// of the time, and would lock the administrator out.
func (s *Server) Attempt(ctx context.Context, try func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.mu.Lock()
	paused := s.pauses > 0
	s.interrupt = cancel
	s.mu.Unlock()
	if paused {
		return nil
	}
	s.attempting.Lock()
	defer s.attempting.Unlock()
	if s.tasks.LockOwner() != nil {
		return nil
	}
	defer s.tasks.UnlockOwner()
	return try(ctx)
}

// Pause interrupts the attempt in flight and waits for it. No other one begins, and no other Pause
// returns, until resume is called.
func (s *Server) Pause() (resume func()) {
	s.mu.Lock()
	s.pauses++
	if s.interrupt != nil {
		s.interrupt()
	}
	s.mu.Unlock()
	s.attempting.Lock()
	return func() {
		s.attempting.Unlock()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.pauses--
	}
}

// Shutdown waits for the requests on the socket until ctx is done. It is idempotent, and may follow a
// failed start. The caller then stops the tasks.
func (s *Server) Shutdown(ctx context.Context) {
	for _, l := range s.sockets { // first: new clients wait for the next role
		_ = l.Close() // it is only borrowed
	}
	if s.socket != nil {
		defer context.AfterFunc(ctx, s.socket.Stop)()
		s.socket.GracefulStop()
	}
}
