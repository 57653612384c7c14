// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/scrub"
	"github.com/cleatd/cleat/pki"
)

// Config has what a Service needs.
type Config struct {
	Dir          *datadir.Dir
	Settings     *live.Settings
	Members      *membership.Service
	Incarnations *incarnation.Table
	Authority    *pki.Authority
	Ledger       pki.Ledger
	Scrubber     *scrub.Scrubber
	Recorded     string      // the corruption that an earlier run has found, if any
	Compared     func() bool // a complete corruption check has included this run of the member
	LacksSpace   func() bool
	Registerer   prometheus.Registerer
	Logger       *slog.Logger
}

// Service is a running member's part in repairs: its own, and those that it grants as the
// leader. It is safe for concurrent use.
type Service struct {
	cluster.View
	Config

	deciding sync.Mutex               // the leader grants one repair at a time
	waiting  atomic.Pointer[Response] // why this member is not repaired; nil: it has not asked
	crowded  atomic.Pointer[Response] // why kept data stays on a full disk; nil: none does
}

// New returns the service of a member whose log and certificates are open.
func New(v cluster.View, c Config) *Service {
	s := &Service{View: v, Config: c}
	s.registerMetrics(c.Registerer)
	return s
}

// cause describes this member's corruption; "" if none is known.
func (s *Service) cause() string {
	if err := cmp.Or(s.Scrubber.Finding(), s.Store.Corruption()); err != nil {
		return err.Error()
	}
	return s.Recorded
}

// IsCorrupt reports whether this member is known to have a corrupt file.
func (s *Service) IsCorrupt() bool { return s.cause() != "" }

// Probe describes this member to the leader.
func (s *Service) Probe(ctx context.Context, p Probe) (Health, error) {
	if p.Pass != 0 && s.cause() == "" {
		if err := s.Scrubber.Await(ctx, p.Pass); err != nil && s.cause() == "" {
			return Health{}, err
		}
	}
	return Health{Nonce: s.Incarnations.ID(), Corrupt: s.IsCorrupt()}, nil
}
