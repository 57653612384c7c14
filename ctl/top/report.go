// SPDX-License-Identifier: Apache-2.0

// Package top computes and draws what "cleatctl top" shows: the request rates,
// latencies and resource use of all members.
//
// A [Sample] holds the members' metrics at one moment, and [Sample.Since] turns
// two of them into a [Report] with the rates in between. [Screen] draws reports
// on a terminal.
package top

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/cleatd/cleat/admin"

	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/duration"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/hexid"
)

// The gRPC methods of each kind of request.
var (
	readMethods  = []string{"Range", "RangeStream"}
	writeMethods = []string{"Put", "DeleteRange", "Txn", "Compact"}
	leaseMethods = []string{"LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"}
)

const (
	metricHandled  = "grpc_server_handled_total"
	metricReceived = "grpc_server_msg_received_total" // counts each request of a stream
	metricDuration = "etcd_server_request_duration_seconds"
	metricEvents   = "etcd_debugging_mvcc_events_total"
	metricWatchers = "etcd_debugging_mvcc_watcher_total"
	metricLeases   = "cleat_leases"
	metricMemory   = "process_resident_memory_bytes"
	metricCPU      = "process_cpu_seconds_total"
	metricFsync    = "etcd_disk_wal_fsync_duration_seconds"
)

// Metrics are the names of the metrics that a [Sample] needs in the status.
func Metrics() []string {
	return []string{
		metricHandled, metricReceived, metricDuration, metricEvents, metricWatchers, metricLeases, metricMemory, metricCPU, metricFsync,
	}
}

// MemberStats are the statistics of one member. Rates are per second.
type MemberStats struct {
	Name      string  `json:"name"`
	ID        string  `json:"id"`
	Role      string  `json:"role"`
	Unreached string  `json:"unreached,omitempty"` // why the member did not respond
	Reads     float64 `json:"reads_per_second"`
	ReadP50   float64 `json:"read_p50_seconds"`
	ReadP99   float64 `json:"read_p99_seconds"`
	Writes    float64 `json:"writes_per_second"`
	WriteP50  float64 `json:"write_p50_seconds"`
	WriteP99  float64 `json:"write_p99_seconds"`
	Leasing   float64 `json:"lease_requests_per_second"`
	Other     float64 `json:"other_requests_per_second"`
	Revision  int64   `json:"revision"`
	Changes   float64 `json:"revisions_per_second"`
	Events    float64 `json:"events_per_second"`
	Watchers  float64 `json:"watchers"`
	Leases    float64 `json:"leases"`
	Memory    float64 `json:"memory_bytes"`
	CPU       float64 `json:"cpu_cores"`
	FsyncP50  float64 `json:"fsync_p50_seconds"`
	FsyncP99  float64 `json:"fsync_p99_seconds"`
	Behind    int64   `json:"behind"`
}

// Report is the statistics of all members for one interval.
type Report struct {
	Time    time.Time     `json:"time"`
	Cluster string        `json:"cluster"`
	Members []MemberStats `json:"members"`
	Outage  string        `json:"outage,omitempty"` // why requests are not served, with the next step
	Limits  []Limit       `json:"limits,omitempty"`
}

// Sample is the status and the metrics of all members at one moment.
type Sample struct {
	Outage string // for the Report

	status  *admin.StatusResponse
	metrics map[uint64]metrics // by member ID
}

// NewSample reads a status that includes the members and [Metrics].
func NewSample(s *admin.StatusResponse) (Sample, error) {
	out := Sample{status: s, metrics: map[uint64]metrics{}}
	for _, m := range s.GetMembers() {
		if m.GetStatus() == nil {
			continue
		}
		parsed, err := parseMetrics(m.GetStatus())
		if err != nil {
			return out, err
		}
		out.metrics[m.GetId()] = parsed
	}
	return out, nil
}

// Since returns the statistics for the time since an earlier sample.
func (s Sample) Since(before Sample) Report {
	r := Report{Time: s.status.GetTime().AsTime(), Cluster: hexid.Short(s.status.GetClusterId()), Outage: s.Outage}
	r.Limits = LimitsOf(health.Limits(s.status))
	for _, m := range s.status.GetMembers() {
		stats := MemberStats{Name: m.GetName(), ID: hexid.Short(m.GetId()), Role: Role(s.status, m), Unreached: m.GetUnreached()}
		if own := m.GetStatus(); own != nil {
			now := s.metrics[m.GetId()]
			was, known := before.metrics[m.GetId()]
			if !known {
				was = now // it did not respond before, so there are no rates yet
			}
			stats.fill(now, was)
			stats.Revision, stats.Behind = own.GetDatabase().GetRevision(), s.status.Unapplied(own)
			if earlier := before.status.Member(m.GetId()).GetStatus(); earlier != nil && now.at.After(was.at) {
				stats.Changes = max(0, float64(stats.Revision-earlier.GetDatabase().GetRevision())/now.at.Sub(was.at).Seconds())
			}
		}
		r.Members = append(r.Members, stats)
	}
	return r
}

func (s *MemberStats) fill(now, was metrics) {
	method := func(names []string) filter { return filter{"grpc_method", names} }
	kind := func(names []string) filter { return filter{"type", names} }
	quantile := func(name string, f filter, q float64) float64 { return now.quantile(was, name, f, q).Seconds() }
	s.Reads, s.Writes = now.rate(was, metricHandled, method(readMethods)), now.rate(was, metricHandled, method(writeMethods))
	s.Leasing = now.rate(was, metricReceived, method(leaseMethods))
	s.Other = max(0, now.rate(was, metricReceived, filter{})-now.rate(was, metricReceived, method(readMethods))-now.rate(was, metricReceived, method(writeMethods))-s.Leasing)
	s.ReadP50, s.ReadP99 = quantile(metricDuration, kind(readMethods), 0.5), quantile(metricDuration, kind(readMethods), 0.99)
	s.WriteP50, s.WriteP99 = quantile(metricDuration, kind(writeMethods), 0.5), quantile(metricDuration, kind(writeMethods), 0.99)
	s.FsyncP50, s.FsyncP99 = quantile(metricFsync, filter{}, 0.5), quantile(metricFsync, filter{}, 0.99)
	s.Events, s.CPU = now.rate(was, metricEvents, filter{}), now.rate(was, metricCPU, filter{})
	s.Watchers, s.Leases, s.Memory = now.value(metricWatchers), now.value(metricLeases), now.value(metricMemory)
}

// Lines formats the report for a pipe, without a limit to its width.
func (r Report) Lines() []string { return r.Fit(0) }

// Fit formats the report as two tables, requests and the members' state, within width
// columns. An outage comes first, because a screen may lack the room for the rest.
func (r Report) Fit(width int) []string {
	lines := []string{fmt.Sprintf("cluster %s, %s, %s", r.Cluster, english.Plural(len(r.Members), "member", ""), r.Time.Local().Format(time.TimeOnly))}
	if r.Outage != "" {
		lines = append(lines, terminal.Wrap(r.Outage, width)...)
	}
	lines = append(lines, r.table(width, "MEMBER ROLE READS/S P50 P99 WRITES/S P50 P99 LEASE/S OTHER/S", func(m MemberStats) []any {
		return []any{m.Name, m.Role, formatCount(m.Reads), formatSeconds(m.ReadP50), formatSeconds(m.ReadP99),
			formatCount(m.Writes), formatSeconds(m.WriteP50), formatSeconds(m.WriteP99), formatCount(m.Leasing), formatCount(m.Other)}
	})...)
	lines = append(lines, r.table(width, "MEMBER REVISION /S EVENTS/S WATCHERS LEASES MEMORY CPU FSYNC50 FSYNC99 BEHIND", func(m MemberStats) []any {
		return []any{m.Name, m.Revision, formatCount(m.Changes), formatCount(m.Events), formatCount(m.Watchers), formatCount(m.Leases), humanize.IBytes(uint64(m.Memory)),
			fmt.Sprintf("%.0f%%", m.CPU*100), formatSeconds(m.FsyncP50), formatSeconds(m.FsyncP99), humanize.Comma(m.Behind)}
	})...)
	for _, m := range r.Members {
		if m.Unreached != "" {
			lines = append(append(lines, ""), terminal.Wrap(fmt.Sprintf("%s (%s) is unreachable: %s", cmp.Or(m.Name, "member"), m.ID, m.Unreached), width)...)
		}
	}
	return lines
}

// table returns an empty line and a table.
func (r Report) table(width int, heading string, row func(MemberStats) []any) []string {
	rows := [][]string{strings.Fields(heading)}
	for _, m := range r.Members {
		var cells []string
		for i, cell := range row(m) {
			if m.Unreached != "" && i > 0 {
				cell = "?"
			}
			cells = append(cells, fmt.Sprint(cell))
		}
		rows = append(rows, cells)
	}
	if width == 0 { // scripts may count on a gap before the first column too
		for _, cells := range rows {
			cells[0] = "  " + cells[0]
		}
	}
	return append([]string{""}, terminal.Table(rows, width, true)...)
}

func formatCount(n float64) string { return humanize.Comma(int64(n + 0.5)) }

// formatSeconds keeps three digits.
func formatSeconds(seconds float64) string {
	if seconds == 0 {
		return "-"
	}
	return duration.Round(time.Duration(seconds * float64(time.Second))).String()
}

// Role returns leader, voter or learner, or announced for a member that has not
// joined yet.
func Role(s *admin.StatusResponse, m *admin.MemberStatus) string {
	switch {
	case m.GetAnnounced():
		return "announced"
	case m.GetId() == s.GetRaft().GetLeader():
		return "leader"
	case m.GetLearner():
		return "learner"
	}
	return "voter"
}
