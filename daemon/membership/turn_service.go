// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/state"
)

// TurnsConfig has what a Service needs.
type TurnsConfig struct {
	// Status is the method of the admin API.
	Status func(context.Context, *admin.StatusRequest) (*admin.StatusResponse, error)
	// InRepair returns the members that are removed for a repair, and are to join again.
	InRepair func() []state.Member

	Socket     string // the path of the member's Unix socket
	RunDir     string // the machine's /run
	Registerer prometheus.Registerer
	Logger     *slog.Logger
}

// Turns is one incarnation's part in turns. It implements admin.MaintenanceServer, and is safe
// for concurrent use.
type Turns struct {
	admin.UnimplementedMaintenanceServer
	cluster.View
	TurnsConfig

	// writing is held from the read of the turn until the write that takes or ends it.
	writing sync.Mutex

	downtime downtime
}

// NewTurns returns the service of a member whose raft log is open.
func NewTurns(v cluster.View, c TurnsConfig) *Turns {
	s := &Turns{View: v, TurnsConfig: c}
	s.downtime.host = host{lockFile: c.Socket + lockSuffix, runDir: c.RunDir}
	promauto.With(c.Registerer).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_maintenance_turn_seconds",
		Help: "How long a member has had the turn for maintenance, or 0 if none has it; cleatctl status names the member.",
	}, func() float64 { return s.age(readTurn(s.Machine)).Seconds() })
	return s
}

// tooLong is the age at which a turn is reported.
const tooLong = 30 * time.Minute

// CompleteStatus adds the turn. The leader also reports one that lasts too long.
func (s *Turns) CompleteStatus(own *admin.StatusResponse) {
	t := readTurn(s.Machine)
	if t.Member == 0 || !s.State.Replicates() {
		return
	}
	age := s.age(t)
	own.Turn = &admin.Turn{Member: t.Member, Age: durationpb.New(age)}
	if t.Member == s.Self {
		own.Turn.Remains = s.downtime.ahead(t.ID)
	}
	if age >= tooLong && own.GetRaft().GetLeader() == s.Self {
		own.Notices = append(own.Notices, health.TurnTooLong.Finding(s.MemberName(t.Member), age.Round(time.Minute)))
	}
}

// age returns how long a turn has lasted, and 0 only if there is none. Members read the cluster's
// uptime at different moments, so theirs may be below the holder's.
func (s *Turns) age(t turn) time.Duration {
	if t.Member == 0 {
		return 0
	}
	return max(s.Machine.Uptime()-t.Uptime, time.Second)
}

// stepTimeout bounds a step that needs a quorum.
const stepTimeout = 5 * time.Second

// readCurrent returns the turn after a read index. This member has then caught up.
func (s *Turns) readCurrent(ctx context.Context) (turn, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return turn{}, err
	}
	return readTurn(s.Machine), nil
}

// replace commits [turn.replaceCommand]. It returns false if the item has changed. After an error
// the write may still be committed, at any later time.
func (s *Turns) replace(ctx context.Context, old turn, next *turn) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	return cluster.Committed(s.Node.Propose(ctx, old.replaceCommand(next)))
}
