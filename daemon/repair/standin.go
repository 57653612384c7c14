// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/waiting"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/pki/outside"
	"github.com/cleatd/cleat/raft"
)

// A [StandIn] runs in the place of a corrupt member that cannot run, and takes that member's
// part in the protocol of a repair. It opens neither the store nor raft.
//
//	a member fails on corruption ── [RecordForNextStart], exit, next start ─┐
//	                                                                        ▼
//	a start finds corruption ── [MayRepair] ──► 1. request the removal, and store a token
//	                                                                        │
//	a member was removed for its repair ──────► 2. request admission with the token
//	                                                                        │
//	                                            3. restart as the successor ▼
//
// The successor is the new member on the same machine. The restart moves the corrupt data to kept/.
// A corrupt member that can still run takes step 1 itself, in [Service].
//
// The invariant: the stand-in deletes nothing on its own, and leaves the corrupt data in place
// until the cluster has admitted the successor. The leader decides whether the member is removed,
// and later whether its data may be deleted. The stand-in's duty is to tell the leader truthfully
// how far the member's history reaches; see [StandIn.Prepare].
//
// Meanwhile it responds to other members (peers.go) and to Prometheus on the client port (scrape.go).
// It runs in the role of package waiting, which serves the socket and the metrics listener.

// RestartReason is the reason of the restarts into a repair and out of it.
const RestartReason = "repairing this member"

// StandIn is one run of a repair. Its start is Prepare, OpenPeers and Serve, in this order.
type StandIn struct {
	tasks  *process.Tasks
	server *waiting.Server

	// removed is canceled once the member is removed, and also when the role stops. It is a context
	// so that either interrupts the requests of step 1.
	removed     context.Context
	markRemoved context.CancelFunc
	exchanged   atomic.Bool // the removal was for the member's silence; set before markRemoved

	// Prepare and OpenPeers set these, before anything else reads them.
	request Request
	logEnd  raft.LogEnd     // or the last applied entry, if the log is corrupt; zero if unknown
	peers   *peer.Transport // nil if the member was removed before this run
	port    *outside.Port   // nil if peers is
	expires time.Time       // of the certificate; zero if a restart would not renew it
}

// NewStandIn returns a stand-in that uses tasks, whose context is run.
func NewStandIn(run context.Context, tasks *process.Tasks, server *waiting.Server) *StandIn {
	s := &StandIn{tasks: tasks, server: server}
	s.removed, s.markRemoved = context.WithCancel(run)
	return s
}

// Prepare builds the request to the leader. cause is the corruption that this start has found, or
// nil if the member is already removed, so that only steps 2 and 3 are left.
//
// The request says where the member's history ends, and the leader looks for that position in its
// own. If the position were too early, the leader would find it although the member has later
// writes, and the only copy of those could be deleted. So there are three cases:
//
//   - The run that met the corruption has noted its last applied entry. That entry was committed.
//   - Otherwise the end of the log stands for it, marked as possibly not committed. It is no earlier
//     than anything that the member has applied.
//   - A corrupt log may end too early, so it is not asked. The position then stays unknown, as it
//     does if the log cannot be read.
func (s *StandIn) Prepare(cause error) error {
	note, err := s.tasks.Dir.ReadRepair()
	if err != nil {
		return err
	}
	knowsApplied := note.Applied.Term != 0
	s.request = Request{
		Cause:     note.Cause,
		Nonce:     cluster.NewID(),
		Position:  note.Applied,
		Committed: knowsApplied,
	}
	if s.request.Cause == "" && cause != nil {
		s.request.Cause = process.OneLine(cause)
	}
	s.server.Announce(s.describe(Response{Reason: "it is asking the other members", Advice: "nothing is to be done"}))
	if cause == nil {
		s.markRemoved()
		return nil
	}
	s.logEnd = note.Applied
	logIsCorrupt := errors.Is(cause, raft.ErrDamaged)
	if !logIsCorrupt {
		if end, err := raft.ReadLogEnd(s.tasks.RaftConfig()); err == nil {
			s.logEnd = end
		}
	}
	if !knowsApplied {
		s.request.Position = s.logEnd
	}
	s.tasks.Log.Error("this member is corrupt: it serves nothing, and asks its cluster for a repair",
		"member", hexid.Padded(s.tasks.Dir.MemberID()), "cause", s.request.Cause)
	return nil
}

// Serve serves the client port, and begins the repair. It does not wait.
func (s *StandIn) Serve(run context.Context) {
	RegisterCorrupt(s.tasks.Registry, func() bool { return true })
	s.serveScrapes(run)
	s.tasks.Supervise(run, "repair", s.run)
}

func (s *StandIn) describe(why Response) waiting.Why {
	what := fmt.Sprintf("this member is corrupt, waiting for its repair (%s): %s", s.request.Cause, why.Reason)
	return waiting.Why{What: what, Advice: why.Advice}
}
