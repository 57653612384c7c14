// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/hexid"
)

// statusMetrics exports what only cleatctl status would show otherwise, from the response
// that cleatctl would get. That response may take seconds if a member is down or a disk
// hangs. So a scrape only requests a new one, and reports the one before:
//
//	scrape ── requested ──► run ──► Status of all members ──► last ──► the next scrape
//
// Only the first scrape waits for its response, because zeros would resolve the alerts at each
// restart. A member that nobody scrapes makes no calls.
type statusMetrics struct {
	registry *prometheus.Registry
	view     cluster.View
	server   *adminserver.Server

	requested chan struct{}
	responded chan struct{}                        // closed when the first call has returned
	last      atomic.Pointer[admin.StatusResponse] // nil before the first response
}

const (
	// minStatusInterval limits the calls that scrapes can cause.
	minStatusInterval = time.Second

	// maxFirstWait is enough for a status from which a member is missing.
	maxFirstWait = cluster.StatusTimeout + time.Second
)

var (
	descReachable = describe("cleat_member_reachable",
		"1 for this member and for each one that responded to it after the previous scrape, otherwise 0; by role: voter, learner.",
		"server_id", "role")
	descFindings = describe("cleat_findings",
		"Problems with an alert that this member found in itself or its cluster after the previous scrape.",
		"code", "severity")
	descFaults = describe("cleat_faults",
		"Faults that this member found in itself after the previous scrape, by check; cleatctl status describes them.",
		"check")
)

// exportStatus registers the metrics, and returns the gatherer for scrapes.
func exportStatus(
	run context.Context, t *process.Tasks, v cluster.View, server *adminserver.Server,
) (prometheus.Gatherer, error) {
	s := &statusMetrics{
		registry: t.Registry, view: v, server: server,
		requested: make(chan struct{}, 1), responded: make(chan struct{}),
	}
	if err := t.Registry.Register(s); err != nil {
		return nil, err
	}
	t.Supervise(run, "status for metrics", s.run)
	return s, nil
}

// Gather implements prometheus.Gatherer.
func (s *statusMetrics) Gather() ([]*dto.MetricFamily, error) {
	select {
	case s.requested <- struct{}{}:
	default: // one is pending
	}
	select {
	case <-s.responded:
	case <-time.After(maxFirstWait):
	}
	return s.registry.Gather()
}

func (s *statusMetrics) run(ctx context.Context) error {
	respond := sync.OnceFunc(func() { close(s.responded) })
	defer respond()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.requested:
		}
		// Status logs its own errors. A canceled call says nothing about the other members.
		response, err := s.server.Status(ctx, &admin.StatusRequest{Members: true})
		if err == nil && ctx.Err() == nil {
			s.last.Store(response)
		}
		respond()
		_ = backoff.Sleep(ctx, minStatusInterval) // the loop checks ctx
	}
}

// Describe implements prometheus.Collector.
func (s *statusMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- descReachable
	out <- descFindings
	out <- descFaults
}

// Collect implements prometheus.Collector.
func (s *statusMetrics) Collect(out chan<- prometheus.Metric) {
	last, view := s.last.Load(), s.view
	for p, count := range health.Count(last) {
		out <- prometheus.MustNewConstMetric(descFindings, prometheus.GaugeValue, float64(count), p.Code, p.Severity())
	}
	for check, count := range health.CountMemberFaults(last) {
		out <- prometheus.MustNewConstMetric(descFaults, prometheus.GaugeValue, float64(count), check)
	}
	if !view.State.Replicates() { // its list of members is that of a cluster which it has left
		return
	}
	members := view.Node.Members()
	if last == nil && len(members) > 1 { // a guess would resolve an alert at each restart
		return
	}
	for _, m := range members {
		role, reachable := "voter", 1.0
		if m.Learner {
			role = "learner"
		}
		if isUnreachable(last, m.ID) {
			reachable = 0
		}
		out <- prometheus.MustNewConstMetric(descReachable, prometheus.GaugeValue, reachable, hexid.Short(m.ID), role)
	}
}

// isUnreachable is false for a member that was not asked, such as one that has joined since.
func isUnreachable(s *admin.StatusResponse, id uint64) bool {
	return slices.ContainsFunc(s.GetMembers(), func(m *admin.MemberStatus) bool {
		return m.Id == id && m.Status == nil && !m.Announced
	})
}

// newWaitingFaults returns cleat_faults of a machine that waits, which is its one fault.
func newWaitingFaults(check string) prometheus.Collector {
	return prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		out <- prometheus.MustNewConstMetric(descFaults, prometheus.GaugeValue, 1, check)
	})
}

// exportFaults registers the agent's counterpart of cleat_faults. Its status needs no call.
func (a *agentRole) exportFaults() error {
	running := a.agent // shutdown clears the field
	return a.Registry.Register(newAgentFaults(func() int { return agentFaults(running.Status(), time.Now()) }))
}

func newAgentFaults(count func() int) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_agent_faults",
		Help: "Users of the cluster whose requests the agent cannot forward, or 1 if it is logged out; cleatctl status says why.",
	}, func() float64 { return float64(count()) })
}

func agentFaults(s agent.Status, now time.Time) (count int) {
	status := &admin.StatusResponse{Agent: describeAgent(s)}
	for _, finding := range health.Judge(status, now) {
		if finding.Fault {
			count++
		}
	}
	return count
}
