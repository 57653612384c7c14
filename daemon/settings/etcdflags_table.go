// SPDX-License-Identifier: Apache-2.0

package settings

// row is flags of etcd, separated by spaces, and their replacement. The advice is
// Markdown, and has no semicolon, at which cleatctl doctor splits a warning.
type row struct{ flags, advice string }

// table has the server flags of etcd 3.4 and 3.7, and some of the versions between,
// without the prefix experimental-.
var table = []struct {
	title string
	rows  []row
}{
	{"Same name", []row{
		{"name log-level max-request-bytes max-txn-ops quota-backend-bytes auto-compaction-mode auto-compaction-retention " +
			"grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout cert-file key-file trusted-ca-file client-crl-file tls-min-version " +
			"auth-token auth-token-ttl bcrypt-cost distributed-tracing-address distributed-tracing-sampling-rate", "use the setting of the same name"},
		{"data-dir", "set `data-dir` to an empty directory, and migrate etcd's data with `cleatctl follow` or `cleatd restore`"},
		{"election-timeout", "set `election-timeout` with a unit, such as `1000ms`"},
	}},
	{"Addresses", []row{
		{"listen-client-urls", "set `listen-client` to one HOST:PORT, without a scheme"},
		{"listen-client-http-urls", "set `listen-client`, which serves both gRPC and HTTP"},
		{"listen-peer-urls", "set `listen-peer` to one HOST:PORT, without a scheme"},
		{"listen-metrics-urls", "set `listen-metrics` to one HOST:PORT, without a scheme"},
		{"advertise-client-urls", "set `advertise` to this machine's host name or address, and `advertise-client` to one HOST:PORT if clients use another"},
		{"initial-advertise-peer-urls", "set `advertise` to this machine's host name or address"},
	}},
	{"Cluster", []row{
		{"initial-cluster discovery discovery-endpoints discovery-srv discovery-srv-name", "set `join` to HOST:PORT of the members, and the same `cluster-token-file` on all of them"},
		{"initial-cluster-state", "to join an existing cluster, set `join` and `token-file`, with a token from `cleatctl invite`"},
		{"initial-cluster-token discovery-token", "set `cluster-token-file` to a file with a random secret that all members share"},
		{"discovery-cacert discovery-cert discovery-dial-timeout discovery-fallback discovery-insecure-skip-tls-verify discovery-insecure-transport " +
			"discovery-keepalive-time discovery-keepalive-timeout discovery-key discovery-password discovery-proxy discovery-request-timeout discovery-user",
			"remove it: members find each other by `join`, without a discovery service"},
		{"force-new-cluster", "stop the member and run `cleatd recover --force-new-cluster` once"},
		{"heartbeat-interval", "set `election-timeout`, from which the heartbeat interval follows"},
		{"pre-vote strict-reconfig-check enable-lease-checkpoint enable-lease-checkpoint-persist", "remove it: this is always on"},
		{"max-learners", "remove it: the number of learners has no limit"},
		{"initial-election-tick-advance raft-read-timeout raft-write-timeout downgrade-check-time wait-cluster-ready-timeout", "remove it: this timing has no setting"},
		{"proxy proxy-dial-timeout proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout", "make the machine an agent instead: `cleatctl login --agent`"},
	}},
	{"TLS", []row{
		{"client-cert-file client-key-file auto-tls peer-cert-file peer-key-file peer-client-cert-file peer-client-key-file peer-auto-tls",
			"remove it: the cluster CA issues and renews the certificates of members"},
		{"peer-trusted-ca-file", "remove it: members trust the cluster CA, which your own CA can sign (`cleatctl ca --help`)"},
		{"client-cert-auth", "remove it: every client needs a certificate, whose name is its user, but if etcd ran without this flag, set `trusted-ca-users = [\"{}\"]`, so that the password decides"},
		{"client-cert-allowed-hostname", "set `trusted-ca-users`, which limits common names and URI names"},
		{"peer-client-cert-auth peer-cert-allowed-cn peer-cert-allowed-hostname peer-skip-client-san-verification", "remove it: only member certificates of the cluster CA are accepted as members"},
		{"peer-crl-file", "shut a member out with `cleatctl member remove`"},
		{"self-signed-cert-validity", "set `cert-ttl`"},
		{"cipher-suites tls-max-version", "remove it: members use TLS 1.3, and with `tls-min-version` also the safe suites of TLS 1.2"},
	}},
	{"Storage", []row{
		{"wal-dir", "remove it: the raft log is in `data-dir`"},
		{"snapshot-count snapshot-catchup-entries max-snapshots max-wals", "remove it: the raft log is truncated automatically"},
		{"backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes memory-mlock stop-grpc-service-on-defrag txn-mode-write-with-shared-buffer",
			"remove it: it tunes bbolt, and the store is Pebble"},
		{"compaction-batch-limit compaction-sleep-interval", "remove it: history compaction does not pause writes"},
		{"corrupt-check-time initial-corrupt-check compact-hash-check-enabled compact-hash-check-time", "set `hash-interval`, or remove it: the corruption check is on by default"},
		{"unsafe-no-fsync", "remove it: every write is synced"},
	}},
	{"Requests", []row{
		{"watch-progress-notify-interval", "set `watch-progress-interval`"},
		{"max-concurrent-streams", "set `memory-bytes`, which limits concurrent requests"},
		{"socket-reuse-address socket-reuse-port", "remove it: a restarted member can listen at once"},
		{"enable-grpc-gateway", "remove it: the JSON gateway is always on"},
		{"cors host-whitelist", "remove it: the JSON gateway refuses requests from other web sites"},
		{"enable-v2 enable-v2v3 v2-deprecation", "remove it: only the v3 API exists"},
	}},
	{"Logs and diagnosis", []row{
		{"debug log-package-levels", "set `log-level`"},
		{"logger log-format log-output log-outputs enable-log-rotation log-rotation-config-json", "remove it: the log goes to the journal or to standard error"},
		{"warning-apply-duration warning-unary-request-duration", "remove it, and watch the metric `etcd_server_request_duration_seconds`"},
		{"metrics", "remove it: all metrics are always on"},
		{"enable-pprof", "remove it: root reaches `/debug/pprof` at the Unix socket"},
		{"enable-distributed-tracing", "set `distributed-tracing-address`"},
		{"distributed-tracing-service-name distributed-tracing-instance-id", "set the variables `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES`"},
	}},
	{"Other", []row{
		{"config-file", "write the settings as TOML, and name the file with `--config` or `CLEATD_CONFIG`"},
		{"feature-gates", "remove it: there are no feature gates"},
	}},
}
