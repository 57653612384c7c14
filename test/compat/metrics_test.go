// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"bufio"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// metrics are the metrics of a server by name: their types, the names of their
// labels, and the values of those without labels.
type metrics struct {
	types  map[string]string
	labels map[string]string
	values map[string]string
}

func (s *server) scrape() metrics {
	s.Helper()
	response := s.httpRequest("GET", "/metrics", "")
	defer response.Body.Close()
	found := metrics{map[string]string{}, map[string]string{}, map[string]string{}}
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		words := strings.Fields(lines.Text())
		switch {
		case len(words) == 4 && words[1] == "TYPE":
			found.types[words[2]] = words[3]
		case words[0] == "#":
		default:
			name, labels, labelled := strings.Cut(strings.TrimSuffix(strings.Join(words[:len(words)-1], " "), "}"), "{")
			if !labelled {
				found.values[name] = words[len(words)-1]
			}
			found.labels[name] = labelNames(labels)
		}
	}
	if err := lines.Err(); err != nil {
		s.Fatalf("%s: %v", s.name, err)
	}
	return found
}

func labelNames(labels string) string {
	var names []string
	for pair := range strings.SplitSeq(labels, `",`) {
		if name, _, found := strings.Cut(pair, "="); found && name != "le" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, ",")
}

// otherTypes are metrics with etcd's name and another type, each with its reason.
var otherTypes = map[string]string{
	"etcd_disk_wal_write_bytes_total": "a counter, because it never falls; in etcd it is a gauge by mistake",
}

// Dashboards and rules for etcd work with cleat: metrics with etcd's names have
// etcd's types and labels.
func TestMetrics_SameTypesAndLabels(t *testing.T) {
	t.Parallel()
	needed := []string{
		"etcd_cluster_version", "etcd_debugging_lease_granted_total", "etcd_debugging_lease_renewed_total", "etcd_debugging_lease_revoked_total",
		"etcd_debugging_lease_ttl_total", "etcd_debugging_mvcc_compact_revision", "etcd_debugging_mvcc_current_revision",
		"etcd_debugging_mvcc_db_compaction_keys_total", "etcd_debugging_mvcc_db_compaction_last", "etcd_debugging_mvcc_events_total",
		"etcd_debugging_mvcc_pending_events_total", "etcd_debugging_mvcc_slow_watcher_total", "etcd_debugging_mvcc_total_put_size_in_bytes",
		"etcd_debugging_mvcc_watch_stream_total", "etcd_debugging_mvcc_watcher_total", "etcd_debugging_server_lease_expired_total",
		"etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "etcd_disk_backend_commit_duration_seconds", "etcd_disk_backend_snapshot_duration_seconds",
		"etcd_mvcc_hash_duration_seconds", "etcd_mvcc_hash_rev_duration_seconds", "etcd_server_range_duration_seconds", "etcd_server_slow_apply_total",
		"etcd_server_snapshot_apply_in_progress_total", "etcd_snap_db_save_total_duration_seconds",
		"etcd_disk_wal_fsync_duration_seconds", "etcd_disk_wal_write_bytes_total", "etcd_mvcc_db_total_size_in_bytes",
		"etcd_mvcc_db_total_size_in_use_in_bytes", "etcd_mvcc_delete_total", "etcd_mvcc_put_total", "etcd_mvcc_range_total", "etcd_mvcc_txn_total",
		"etcd_network_client_grpc_received_bytes_total", "etcd_network_client_grpc_sent_bytes_total", "etcd_server_client_requests_total",
		"etcd_server_go_version", "etcd_server_has_leader", "etcd_server_health_failures", "etcd_server_health_success", "etcd_server_healthcheck",
		"etcd_server_healthchecks_total", "etcd_server_id", "etcd_server_is_leader", "etcd_server_is_learner", "etcd_server_leader_changes_seen_total",
		"etcd_server_proposals_applied_total", "etcd_server_proposals_committed_total", "etcd_server_proposals_failed_total",
		"etcd_server_proposals_pending", "etcd_server_quota_backend_bytes", "etcd_server_read_indexes_failed_total",
		"etcd_server_request_duration_seconds", "etcd_server_version", "etcd_debugging_server_alarms", "grpc_server_handled_total",
		"grpc_server_msg_received_total", "grpc_server_msg_sent_total", "grpc_server_started_total", "os_fd_limit", "os_fd_used", "process_start_time_seconds",
	}
	scenario := func(s *server) metrics {
		s.send(put("a", "1"), get("a", ""), &pb.LeaseGrantRequest{ID: 7, TTL: 60})
		s.fetch("GET", "/livez", "")
		s.sendAlarm(pb.AlarmRequest_ACTIVATE, pb.AlarmType_NOSPACE, 5)
		return s.scrape()
	}
	want := scenario(etcdPlaintext.open(t, "--quota-backend-bytes=1000000000"))
	got := scenario(cleatSocket.open(t, "--quota-backend-bytes=1000000000"))
	for _, name := range needed {
		if got.types[name] == "" || want.types[name] == "" {
			t.Errorf("%s: type %q in cleat, %q in etcd", name, got.types[name], want.types[name])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(got.types)) {
		switch reason := otherTypes[name]; {
		case want.types[name] == "" && (strings.HasPrefix(name, "etcd_") || strings.HasPrefix(name, "grpc_")):
			t.Errorf("%s is not a metric of etcd", name)
		case want.types[name] == "":
		case (reason != "") != (got.types[name] != want.types[name]):
			t.Errorf("%s is a %s in cleat, a %s in etcd (exception: %q)", name, got.types[name], want.types[name], reason)
		}
	}
	documented, err := os.ReadFile(repositoryFile("docs/reference/etcd-differences.md"))
	if err != nil {
		t.Fatal(err)
	}
	missing := documentedMetrics(string(documented))
	for _, name := range slices.Sorted(maps.Keys(want.types)) {
		present, listed := got.types[name] != "" || name == "etcd_network_known_peers", slices.ContainsFunc(missing, func(m *regexp.Regexp) bool { return m.MatchString(name) })
		if present == listed {
			t.Errorf("%s: cleat has it: %t, docs/reference/etcd-differences.md lists it as missing: %t", name, present, listed)
		}
	}
	for name, labels := range got.labels {
		if etcds, both := want.labels[name]; both && etcds != labels {
			t.Errorf("%s has the labels %q, in etcd %q", name, labels, etcds)
		}
	}
}

// documentedMetrics returns the metrics in the first column of a table with the
// heading "missing metric". An asterisk stands for any part of a name.
func documentedMetrics(text string) (found []*regexp.Regexp) {
	_, table, _ := strings.Cut(text, "| missing metric |")
	for line := range strings.Lines(table) {
		if strings.TrimSpace(line) == "" {
			break
		}
		cells := strings.Split(line, "|")
		for _, name := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cells[min(1, len(cells)-1)], -1) {
			found = append(found, regexp.MustCompile("^"+strings.ReplaceAll(name[1], "*", ".*")+"$"))
		}
	}
	return found
}

func TestMetrics_SameCounts(t *testing.T) {
	compareWithEtcd(t, []variant{cleatSocket}, func(s *server) {
		before := s.scrape()
		s.send(put("a", "1"), put("a", "2"), put("b", "1"), get("a", ""), allKeys(), get("none", ""),
			txnThen(opPut("a", "3"), opPut("c", "1")), txnThen(opPut("d", "1")), txnThen(opGet("a", ""), opGet("b", "")), txnThen(opDelete("d", ""), opGet("a", "")),
			del("b", ""), del("none", ""), del("a", "z"), put("", "refused"),
			&pb.LeaseGrantRequest{ID: 7, TTL: 60}, &pb.LeaseGrantRequest{ID: 8, TTL: 60}, &pb.LeaseRevokeRequest{ID: 7},
			&pb.CompactionRequest{Revision: 5, Physical: true})
		after := s.scrape()
		for _, name := range []string{
			"etcd_mvcc_put_total", "etcd_mvcc_delete_total", "etcd_mvcc_txn_total", "etcd_debugging_mvcc_total_put_size_in_bytes", "etcd_debugging_lease_granted_total", "etcd_debugging_lease_revoked_total",
			"etcd_debugging_mvcc_current_revision", "etcd_debugging_mvcc_compact_revision", "etcd_debugging_mvcc_watcher_total",
			"etcd_debugging_mvcc_db_compaction_keys_total", "etcd_server_has_leader", "etcd_server_is_leader", "etcd_server_is_learner",
		} {
			var was, is float64
			_, err := fmt.Sscan(before.values[name]+" "+after.values[name], &was, &is)
			if err != nil {
				s.Errorf("%s: %s: %q, then %q", s.name, name, before.values[name], after.values[name])
			}
			s.record(name, fmt.Sprint("grew by ", is-was, ", is positive: ", is > 0))
		}
	})
}

const (
	promtool  = ".build/promtool"
	rules     = "packaging/prometheus/cleat.rules.yml"
	ruleTests = "packaging/prometheus/cleat.rules_test.yml"
	dashboard = "packaging/grafana/cleat.json"
)

// repositoryFile returns a file's path relative to this package.
func repositoryFile(name string) string { return filepath.Join("..", "..", name) }

// promtool checks the alerts and runs their tests.
func TestAlertRules(t *testing.T) {
	t.Parallel()
	tool, err := filepath.Abs(repositoryFile(promtool))
	if err == nil {
		_, err = os.Stat(tool)
	}
	if err != nil {
		t.Skipf("%v: run make setup, on Debian", err)
	}
	for _, args := range [][]string{{"check", "rules", repositoryFile(rules)}, {"test", "rules", repositoryFile(ruleTests)}} {
		if out, err := exec.Command(tool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	text, err := os.ReadFile(repositoryFile(rules))
	if err != nil {
		t.Fatal(err)
	}
	tests, err := os.ReadFile(repositoryFile(ruleTests))
	if err != nil {
		t.Fatal(err)
	}
	for _, found := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(string(text), -1) {
		if fires := regexp.MustCompile(`alertname: ` + found[1] + `\n\s+exp_alerts:\n\s+- `); !fires.Match(tests) {
			t.Errorf("no test for the alert %s", found[1])
		}
	}
}

var metricName = regexp.MustCompile(`\b(?:etcd|cleat|grpc|process|os|go)_[a-z0-9_]+`)

// An alert or graph with an unknown metric would never show anything.
func TestAlertRules_UseExistingMetrics(t *testing.T) {
	t.Parallel()
	s := cleatSocket.open(t, "--quota-backend-bytes=1000000000")
	s.sendAlarm(pb.AlarmRequest_ACTIVATE, pb.AlarmType_NOSPACE, 5)
	known := s.scrape().types
	used := make(map[string]string)
	alerts, err := os.ReadFile(repositoryFile(rules))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range metricName.FindAllString(string(alerts), -1) {
		used[name] = rules
	}
	for _, expr := range dashboardQueries(t) {
		for _, name := range metricName.FindAllString(expr, -1) {
			used[name] = dashboard
		}
	}
	if len(used) < 20 {
		t.Fatalf("alerts and dashboard use only %d metrics", len(used))
	}
	for _, name := range slices.Sorted(maps.Keys(used)) {
		switch {
		case strings.HasSuffix(name, "_method") || strings.HasSuffix(name, "_code"): // the name of a label
		case strings.HasPrefix(name, "cleat_agent_"), name == "etcd_network_known_peers": // package daemon tests agents and clusters
		case strings.HasPrefix(name, "cleat_limit_"): // absent without limits; test/session has some
		case known[name] == "" && known[strings.TrimSuffix(name, "_bucket")] != "histogram":
			t.Errorf("%s, used in %s, is not a metric of cleatd", name, used[name])
		}
	}
}

// dashboardQueries are the dashboard's queries to Prometheus.
func dashboardQueries(t *testing.T) (found []string) {
	t.Helper()
	text, err := os.ReadFile(repositoryFile(dashboard))
	if err != nil {
		t.Fatal(err)
	}
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatal(err)
	}
	for _, p := range board.Panels {
		for _, target := range p.Targets {
			found = append(found, target.Expr)
		}
	}
	return found
}
