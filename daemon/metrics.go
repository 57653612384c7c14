// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"math"
	"os"
	"runtime"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"

	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/hexid"
)

// memberMetrics collects the metrics of the member as a whole, with etcd's names
// where etcd has them. It omits values that are not set: a quota of zero would
// make dashboards divide by zero.
type memberMetrics struct {
	process      *process.Process
	version      string
	view         cluster.View
	incarnations *fence.Incarnations
	guard        *disk.Guard
	detector     *fence.Detector
	divergence   *repair.DivergenceChecker
}

func newMemberMetrics(p *process.Process, version string, c *consensus, s *services) memberMetrics {
	return memberMetrics{
		process:      p,
		version:      version,
		view:         c.view(),
		incarnations: c.incarnations,
		guard:        s.guard,
		detector:     s.detector,
		divergence:   s.divergence,
	}
}

var (
	descID      = describe("etcd_server_id", "The ID of this member; always 1.", "server_id")
	descVersion = describe("etcd_server_version",
		"The version of etcd whose API this member serves; always 1.", "server_version")
	descCluster = describe("etcd_cluster_version", "The API version of the cluster; always 1.", "cluster_version")
	descGo      = describe("etcd_server_go_version", "The version of Go; always 1.", "server_go_version")
	descBuild   = describe("cleat_build_info", "The version of cleat; always 1.", "version")
	descAlarm   = describe("etcd_debugging_server_alarms", "The raised alarms; always 1.", "server_id", "alarm_type")
	descKnown   = describe("etcd_network_known_peers", "The other members; always 1.", "Local", "Remote")
	descRefused = describe("cleat_refused_starts",
		"Starts in the last 24 hours of a member that already ran, or with an outdated data directory.",
		"server_id", "reason")
	descOthers = describe("cleat_other_clusters",
		"Addresses at which a second cluster runs where this one is expected; cleatctl status names them.")
	descQuota   = describe("etcd_server_quota_backend_bytes", "The storage quota in bytes; absent without a quota.")
	descFree    = describe("cleat_disk_free_bytes", "Free disk space in the data directory.")
	descReserve = describe("cleat_disk_reserve_bytes", "Free disk space below which this member refuses writes.")
	descHashAge = describe("cleat_hash_comparison_age_seconds",
		"Time since the data of all members was last compared completely, or since this member started; 0 for a sole member and with hash-interval 0.")
	descHashInterval = describe("cleat_hash_interval_seconds",
		"The setting hash-interval; 0 if the corruption check is disabled.")
	descFollowLag = describe("cleat_follow_lag_seconds",
		"Time since this cluster last had all changes of the one that it follows; 0 if it follows none, +Inf if unknown.")
	descFenced  = describe("cleat_fenced", "1 if a take-over by another cluster has fenced this one, otherwise 0.")
	descFDs     = describe("os_fd_used", "Open file descriptors.")
	descFDLimit = describe("os_fd_limit", "Limit of open file descriptors.")
)

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// Describe implements prometheus.Collector.
func (m memberMetrics) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descID, descVersion, descCluster, descGo, descBuild, descAlarm, descKnown,
		descRefused, descOthers, descQuota, descFree, descReserve, descFDs, descFDLimit,
		descHashAge, descHashInterval, descFollowLag, descFenced,
	} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (m memberMetrics) Collect(out chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, value float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	own := hexid.Short(m.process.Dir.MemberID())
	send(descID, 1, own)
	send(descVersion, 1, version.Version)
	send(descCluster, 1, version.Cluster(api.ClusterVersion))
	send(descGo, 1, runtime.Version())
	send(descBuild, 1, m.version)
	for _, a := range m.view.Machine.Alarms() {
		send(descAlarm, 1, hexid.Short(a.Member), a.Type.String())
	}
	if raised, _ := m.guard.OwnNoSpaceAlarm(); !raised && !m.guard.HasSpace() {
		send(descAlarm, 1, own, pb.AlarmType_NOSPACE.String())
	}
	for _, other := range m.view.Node.Members() {
		if other.ID != m.process.Dir.MemberID() {
			send(descKnown, 1, own, hexid.Short(other.ID))
		}
	}
	refused := map[[2]string]int{{own, fence.Duplicate}: 0, {own, fence.Outdated}: 0}
	for _, r := range m.incarnations.RecentlyRefused() {
		refused[[2]string{hexid.Short(r.Member), r.Reason}]++
	}
	for labels, count := range refused {
		send(descRefused, float64(count), labels[:]...)
	}
	send(descOthers, float64(m.detector.Running()))
	if m.process.Config().QuotaBytes > 0 {
		send(descQuota, float64(m.process.Config().QuotaBytes))
	}
	if free, reserve, err := m.process.Reserve.Free(); err == nil {
		send(descFree, float64(free))
		send(descReserve, float64(reserve))
	}
	send(descHashAge, m.divergence.Age().Seconds())
	send(descHashInterval, m.process.Config().HashInterval.Seconds())
	send(descFollowLag, m.sourceLagSeconds())
	fenced := 0.0
	if m.view.Machine.Fence().Raised() {
		fenced = 1
	}
	send(descFenced, fenced)
	if open, err := os.ReadDir("/proc/self/fd"); err == nil {
		send(descFDs, float64(len(open)))
	}
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) == nil {
		send(descFDLimit, float64(limit.Cur))
	}
}

// sourceLagSeconds is infinite for an unknown lag, so that it exceeds every alert's threshold.
func (m memberMetrics) sourceLagSeconds() float64 {
	lag, known := m.view.Machine.FollowLag(time.Now())
	if !known && m.view.Machine.Source() != 0 {
		return math.Inf(1)
	}
	return lag.Seconds()
}
