// SPDX-License-Identifier: Apache-2.0

// Package settings reads the settings of a member from the configuration file,
// CLEATD_* variables and flags, checks them, and describes them for the help and
// the manual.
//
// A setting has one name and one text form, whichever source it comes from. All
// problems of a configuration are found at once, each with its source.
//
// Package daemon applies the settings; daemon/command hands over the flags, and
// tools/manual writes the configuration file and the manual from [All].
//
// [Live] holds the settings of a running process. etcdflags.go says what replaces each flag of etcd.
package settings

import (
	"fmt"
	"log/slog"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// Setting describes one setting.
type Setting struct {
	Name        string // the TOML key and the flag
	TakesEffect TakesEffect
	Usage       string
	field       func(*Config) any // returns a pointer to the value in a Config
}

// TakesEffect tells when a changed setting takes effect.
type TakesEffect int

const (
	OnReload     TakesEffect = iota + 1
	OnRestart                // at the next start
	OnFirstStart             // at the first start, with an empty data directory
)

// String returns the text for help and manual.
func (t TakesEffect) String() string {
	return map[TakesEffect]string{OnReload: "reload", OnRestart: "restart", OnFirstStart: "first start"}[t]
}

// Env returns the name of the setting's environment variable.
func (s Setting) Env() string {
	return "CLEATD_" + strings.ToUpper(strings.ReplaceAll(s.Name, "-", "_"))
}

// NewName returns the setting that has replaced a removed one, or "". It only serves error messages:
// the removed name sets nothing.
func NewName(removed string) string {
	return map[string]string{"audit-log": "access-log", "audit-log-rules": "access-log-rules"}[removed]
}

// TOML returns the setting's value in c in the syntax of the configuration file.
func (s Setting) TOML(c *Config) string {
	switch p := s.field(c).(type) {
	case *int:
		return strconv.Itoa(*p)
	case *int64:
		return strconv.FormatInt(*p, 10)
	case *time.Duration:
		text := p.String()
		for _, zero := range []string{"m0s", "h0m"} { // 10m0s becomes 10m
			if strings.HasSuffix(text, zero) {
				text = text[:len(text)-2]
			}
		}
		return strconv.Quote(text)
	case *slog.Level:
		return strconv.Quote(strings.ToLower(p.String()))
	case *string:
		return strconv.Quote(*p)
	case *[]string:
		quoted := make([]string, len(*p))
		for i, one := range *p {
			quoted[i] = strconv.Quote(one)
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	}
	return ""
}

// All returns all settings in the order of the help.
func All() []Setting {
	return []Setting{
		{"name", OnRestart, "name of this member (default: the host name)", func(c *Config) any { return &c.Name }},
		{"data-dir", OnRestart, "directory for all data of this member (default: /var/lib/cleat)", func(c *Config) any { return &c.DataDir }},
		{"socket", OnRestart, "path of the Unix socket for local clients (default: /run/cleat/cleat.sock)", func(c *Config) any { return &c.Socket }},
		{"advertise", OnReload, "host name or address at which clients and other members reach this member; it also listens there, unless listen-client, listen-peer or listen-ca say otherwise", func(c *Config) any { return &c.Advertise }},
		{"advertise-client", OnReload, "HOST or HOST:PORT at which clients reach this member, if that differs from advertise; it does not change where the member listens (default: the advertised host and the port of listen-client)", func(c *Config) any { return &c.AdvertiseClient }},
		{"cert-names", OnReload, "further host names and addresses in this member's certificate, such as those of a load balancer or a virtual IP (default: none)", func(c *Config) any { return &c.CertNames }},
		{"listen-client", OnReload, "HOST:PORT to listen on for clients, port 0 for any free one (default: port 2379 of the advertised host, or of 127.0.0.1)", func(c *Config) any { return &c.ListenClient }},
		{"listen-peer", OnReload, "HOST:PORT to listen on for other members, port 0 for any free one (default: port 2380 of the advertised host)", func(c *Config) any { return &c.ListenPeer }},
		{"listen-ca", OnReload, "HOST:PORT to listen on for cleatctl login, step and ACME clients, port 0 for any free one (default: port 2381 of the advertised host)", func(c *Config) any { return &c.ListenCA }},
		{"listen-metrics", OnReload, "HOST:PORT to listen on for health probes and metrics scrapers without a certificate, over plain HTTP, port 0 for any free one (default: none)", func(c *Config) any { return &c.ListenMetrics }},
		{"listen-agent", OnReload, "USER@HOST:PORT on loopback where an agent or a member serves clients that cannot use its Unix socket: everybody on this machine acts there as that user of the cluster (default: none)", func(c *Config) any { return &c.ListenAgent }},
		{"join", OnReload, "HOST:PORT of the machines of the cluster, which this machine joins if it has a token (default: none)", func(c *Config) any { return &c.Join }},
		{"token-file", OnFirstStart, "file with the token for join (default: the systemd credential join-token)", func(c *Config) any { return &c.TokenFile }},
		{"cluster-token-file", OnReload, "file with 32 random bytes in base64, the same on all members: whoever has it may join without a join token (default: the systemd credential cluster-token)", func(c *Config) any { return &c.ClusterTokenFile }},
		{"on-removal", OnRestart, "stop or rejoin: what a member does when it starts after its removal from the cluster; rejoin joins as a new member, by join and the cluster token, and moves its data aside (default: stop)", func(c *Config) any { return &c.OnRemoval }},
		{"voters", OnReload, "number of voters that the cluster keeps: further members wait as learners, and replace a voter that leaves or stays silent; the same on all members (default: 0, every member votes)", func(c *Config) any { return &c.Voters }},
		{"log-level", OnReload, "lowest level of messages to log: debug, info, warn or error (default: info)", func(c *Config) any { return &c.LogLevel }},
		{"max-request-bytes", OnReload, "maximum size of a request in bytes (default: 1572864)", func(c *Config) any { return &c.MaxRequestBytes }},
		{"max-txn-ops", OnReload, "maximum number of operations in a transaction (default: 128)", func(c *Config) any { return &c.MaxTxnOps }},
		{"watch-progress-interval", OnReload, "interval between progress notifications to idle watchers that ask for them (default: 10m)", func(c *Config) any { return &c.WatchProgressInterval }},
		{"grpc-keepalive-min-time", OnRestart, "shortest interval at which a gRPC client may ping without being disconnected; 0: any (default: 5s)", func(c *Config) any { return &c.KeepaliveMinTime }},
		{"grpc-keepalive-interval", OnRestart, "time without traffic after which this member pings a gRPC client; 0 disables these pings (default: 2h)", func(c *Config) any { return &c.KeepaliveInterval }},
		{"grpc-keepalive-timeout", OnRestart, "time without a response to a ping after which this member closes the connection; 0 disables these pings (default: 20s)", func(c *Config) any { return &c.KeepaliveTimeout }},
		{"grpc-keepalive-idle-pings", OnRestart, "refuse or allow: whether a gRPC client may ping while it has no request or stream in flight (default: refuse)", func(c *Config) any { return &c.KeepaliveIdlePings }},
		{"election-timeout", OnRestart, "time without a message from the leader after which a follower starts an election (default: 500ms)", func(c *Config) any { return &c.ElectionTimeout }},
		{"hash-interval", OnReload, "interval at which the leader compares the data of all members to find corruption, with at most 5 % of a core; 0 disables it (default: 1m)", func(c *Config) any { return &c.HashInterval }},
		{"repairs-per-day", OnReload, "how often in 24 hours this member, if it is corrupt, replaces itself by a new one that gets its data from the others; 0 disables that (default: 2)", func(c *Config) any { return &c.RepairsPerDay }},
		{"cert-ttl", OnReload, "lifetime of this member's certificate, which is renewed after 50 to 80 % of it (default: 720h)", func(c *Config) any { return &c.CertTTL }},
		{"trusted-ca-file", OnReload, "files with outside CAs, in PEM, whose certificates clients may use besides those of the cluster CA; changes of the files take effect at once (default: none)", func(c *Config) any { return &c.TrustedCAFiles }},
		{"trusted-ca-users", OnReload, "users whom the outside CAs may name, as PATTERN or FILE=PATTERN: a common name such as app-*, or a URI name such as spiffe://example.org/sa/{*}, with the user in braces; root must be listed; {} admits a certificate but names no user (default: *)", func(c *Config) any { return &c.TrustedCAUsers }},
		{"client-crl-file", OnReload, "file with revocation lists of the outside CAs, in PEM or DER; an expired list still applies (default: none)", func(c *Config) any { return &c.ClientCRLFile }},
		{"cert-file", OnReload, "file with an outside certificate and its chain, in PEM, that the client port serves to etcd's clients; changes of the file take effect at once (default: the member's certificate)", func(c *Config) any { return &c.CertFile }},
		{"key-file", OnReload, "file with the private key of cert-file, in PEM (default: cert-file)", func(c *Config) any { return &c.KeyFile }},
		{"tls-min-version", OnReload, "TLS1.3 or TLS1.2: the oldest version that the client port accepts (default: TLS1.3)", func(c *Config) any { return &c.TLSMinVersion }},
		{"raft-log", OnRestart, "wal or boltdb: the storage of the raft log; fixed once the data directory exists (default: wal)", func(c *Config) any { return &c.RaftLog }},
		{"auth-token", OnRestart, "simple, or jwt,sign-method=NAME,pub-key=FILE,priv-key=FILE,ttl=5m: the tokens of users who log in with a password; the same on all members (default: simple)", func(c *Config) any { return &c.AuthToken }},
		{"auth-token-ttl", OnReload, "seconds after its last use until a simple token expires (default: 300)", func(c *Config) any { return &c.AuthTokenTTL }},
		{"bcrypt-cost", OnReload, "cost of password hashes; each step doubles the time to check a password, or to guess one (default: 10)", func(c *Config) any { return &c.BcryptCost }},
		{"reserve-bytes", OnReload, "free disk space in bytes below which writes are refused; -1: 5 % of the disk, at least 256 MiB, at most 2 GiB or 40 % of a small disk (default: -1)", func(c *Config) any { return &c.ReserveBytes }},
		{"quota-backend-bytes", OnReload, "maximum size in bytes of keys, leases and history on disk; 0: no limit but reserve-bytes (default: 0)", func(c *Config) any { return &c.QuotaBytes }},
		{"memory-bytes", OnReload, "memory in bytes that this member may use for its clients and caches; 0: GOMEMLIMIT, else 90 % of the cgroup's limit, else half of the machine's memory (default: 0)", func(c *Config) any { return &c.MemoryBytes }},
		{"access-log", OnReload, "journal, or path of a file, that records who reads and writes which keys (default: none)", func(c *Config) any { return &c.AuditLog }},
		{"access-log-rules", OnReload, "what to record: all, reads, writes or none, with @USER and :PREFIX if only for them, such as none@backup,writes,reads:secret/; the first that matches decides (default: all)", func(c *Config) any { return &c.AuditLogRules }},
		{"administrators", OnReload, "root or any: who may administer the cluster through this member while authentication is off: only the Unix socket, the user root and the role root, or any client, as in etcd (default: root)", func(c *Config) any { return &c.Administrators }},
		{"metrics-users", OnReload, "number of users, up to 1000, whose traffic gets series of its own; everybody who can read the metrics then sees their names (default: 0, no metrics by user)", func(c *Config) any { return &c.MetricsUsers }},
		{"acme-names", OnReload, "names for which ACME clients get certificates: host names, *.DOMAIN for all subdomains, addresses, networks (default: none, ACME is disabled)", func(c *Config) any { return &c.ACMENames }},
		{"acme-allow", OnReload, "loopback or link-local networks to which names of ACME clients may resolve (default: none)", func(c *Config) any { return &c.ACMEAllow }},
		{"acme-deny", OnReload, "networks to which names of ACME clients must not resolve, besides loopback, link-local and multicast (default: none)", func(c *Config) any { return &c.ACMEDeny }},
		{"distributed-tracing-address", OnRestart, "HOST, HOST:PORT, or http:// or https:// URL, of a collector for OpenTelemetry traces over OTLP/gRPC; the default port is 4317, for https 443 (default: none)", func(c *Config) any { return &c.TracingAddress }},
		{"distributed-tracing-sampling-rate", OnReload, "requests per million that are traced although their caller does not trace them (default: 0)", func(c *Config) any { return &c.TracingRate }},
		{"auto-compaction-mode", OnReload, "periodic or revision: whether auto-compaction-retention is a time or a number of revisions (default: periodic)", func(c *Config) any { return &c.CompactionMode }},
		{"auto-compaction-retention", OnReload, "history to keep: a duration, a number of hours, or a number of revisions; 0: all, until you compact (default: 24h, or 1000000 revisions)", func(c *Config) any { return &c.CompactionRetention }},
		{"backup-to", OnReload, "directory, or s3://BUCKET/PREFIX, in which this member saves backups by itself; members that share it take turns (default: none)", func(c *Config) any { return &c.BackupTo }},
		{"backup-every", OnReload, "time between two backups (default: 1h)", func(c *Config) any { return &c.BackupEvery }},
		{"backup-keep", OnReload, "how many backups to keep: the newest of each of the last hours, days and weeks (default: 24 hourly, 7 daily, 4 weekly)", func(c *Config) any { return &c.BackupKeep }},
		{"continuous-backup-to", OnReload, "directory, or s3://BUCKET/PREFIX, to which this member archives all changes, for a restore to any moment; members that share it take turns (default: none)", func(c *Config) any { return &c.ContinuousBackupTo }},
		{"continuous-backup-every", OnReload, "time between two writes to continuous-backup-to, if there are changes (default: 10s)", func(c *Config) any { return &c.ContinuousBackupEvery }},
		{"continuous-backup-keep", OnReload, "how far back continuous-backup-to stays restorable (default: 7d)", func(c *Config) any { return &c.ContinuousBackupKeep }},
		{"backup-recipients", OnReload, "age public keys, age1..., to which all backups are encrypted, or \"none\" for plaintext (default: those that the cluster has)", func(c *Config) any { return &c.BackupRecipients }},
		{"backup-s3-credentials", OnReload, "keys, web-identity or instance-role: the source of the credentials for s3:// backups (default: keys)", func(c *Config) any { return &c.BackupS3Credentials }},
		{"backup-s3-endpoint", OnReload, "URL of the S3 server for s3:// backups, such as https://s3.example.org:9000 (default: Amazon's)", func(c *Config) any { return &c.BackupS3Endpoint }},
		{"backup-s3-region", OnReload, "region of the bucket for s3:// backups (default: the server tells it)", func(c *Config) any { return &c.BackupS3Region }},
		{"backup-s3-addressing", OnReload, "auto, path or virtual-host: whether the bucket's name is in the path of a request or in its host name (default: auto)", func(c *Config) any { return &c.BackupS3Addressing }},
		{"backup-s3-ca-file", OnReload, "file with the CA certificates, in PEM, that verify the S3 server (default: the system's)", func(c *Config) any { return &c.BackupS3CAFile }},
	}
}

// Text returns the setting's value in c for people to read.
func (s Setting) Text(c *Config) string {
	switch p := s.field(c).(type) {
	case *string:
		return *p
	case *slog.Level:
		return strings.ToLower(p.String())
	case *[]string:
		return strings.Join(*p, ",")
	default:
		return fmt.Sprint(reflect.ValueOf(p).Elem())
	}
}

// Copy copies the setting's value from one configuration to another.
func (s Setting) Copy(to, from *Config) {
	reflect.ValueOf(s.field(to)).Elem().Set(reflect.ValueOf(s.field(from)).Elem())
}

// Equal reports whether the setting has the same value in both configurations.
func (s Setting) Equal(a, b *Config) bool {
	return reflect.DeepEqual(s.field(a), s.field(b))
}
