// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/pki"
)

// Config has what a Service needs.
type Config struct {
	Dir          *datadir.Dir
	Settings     *settings.Live
	Members      *membership.Service
	Incarnations *fence.Incarnations
	Authority    *pki.Authority
	Ledger       pki.Ledger
	Scrubber     *Scrubber
	Registerer   prometheus.Registerer
	Logger       *slog.Logger

	// Recorded describes the corruption that an earlier run of this member has found, if any.
	Recorded string

	// Compared reports whether a complete comparison of the members' data has included this
	// member since its start. A difference must have raised the CORRUPT alarm by then.
	Compared func() bool

	// LacksSpace reports whether this member's disk is too full for it to work normally.
	LacksSpace func() bool
}

// Service is a running member's part in repairs. It acts as the corrupt member (request.go), as the
// leader (leader.go), as a voter that the leader probes, and as the successor (deletion.go). It is
// safe for concurrent use.
type Service struct {
	cluster.View
	Config

	// deciding is held by the leader from its first check of a request until its response.
	deciding sync.Mutex

	// waiting says why this member is not repaired yet, and is nil until there is a reason.
	// Only Run writes it.
	waiting atomic.Pointer[Response]

	// unreleased says why a kept directory stays although the disk is full, and is nil if none
	// does. Only DeleteKept writes it.
	unreleased atomic.Pointer[Response]
}

// New returns the service of a member whose log and certificates are open.
func New(v cluster.View, c Config) *Service {
	s := &Service{View: v, Config: c}
	s.registerMetrics(c.Registerer)
	return s
}

// IsCorrupt reports whether this member is known to have a corrupt file.
func (s *Service) IsCorrupt() bool { return s.cause() != "" }

// cause describes this member's corruption, and is "" if none is known.
func (s *Service) cause() string {
	if err := s.Scrubber.Finding(); err != nil {
		return err.Error()
	}
	if err := s.Store.Corruption(); err != nil {
		return err.Error()
	}
	return s.Recorded
}

// Probe describes this member to the leader. It fails if p asks for a pass of the scrub, and that
// pass has neither verified all files nor found corruption by the time that ctx is done.
func (s *Service) Probe(ctx context.Context, p Probe) (Health, error) {
	if p.Pass != 0 && !s.IsCorrupt() {
		err := s.Scrubber.Await(ctx, p.Pass)
		if err != nil && !s.IsCorrupt() {
			return Health{}, err
		}
	}
	return Health{Nonce: s.Incarnations.ID(), Corrupt: s.IsCorrupt()}, nil
}

// swapReason stores why a step waits, and reports whether the reason is another than before. Steps
// are retried every few seconds, so only a new reason is logged.
func swapReason(last *atomic.Pointer[Response], why Response) (changed bool) {
	before := last.Swap(&why)
	return before == nil || before.Reason != why.Reason
}
