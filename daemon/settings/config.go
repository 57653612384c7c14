// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/s3"
	"github.com/cleatd/cleat/internal/duration"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/ca"
)

// ErrConfig marks an error that only the administrator can fix: a setting, or a
// data directory that does not match it. cleatd exits with code 2 on it.
var ErrConfig = errors.New("configuration")

// Config holds the value of every setting. [Default] returns the defaults, and
// [All] describes the settings.
type Config struct {
	Name          string
	DataDir       string
	Socket        string
	ListenClient  string   // host:port; empty: port 2379 of the advertised host or of loopback
	ListenPeer    string   // host:port; empty: port 2380 of the advertised host
	ListenCA      string   // host:port; empty: port 2381 of the advertised host
	ListenMetrics string   // host:port; empty: no metrics listener
	ListenAgent   string   // user@host:port; see AgentAddress
	Advertise     string   // host without a port
	Join          []string // host:port
	TokenFile     string   // empty: the systemd credential join-token
	LogLevel      slog.Level

	AdvertiseClient string   // see AdvertisedClient
	CertNames       []string // further hosts in the member's certificate

	KeepaliveMinTime   time.Duration // 0: clients may ping at any rate
	KeepaliveInterval  time.Duration // 0: the member does not ping
	KeepaliveTimeout   time.Duration // likewise
	KeepaliveIdlePings string        // refuse or allow

	ClusterTokenFile      string // empty: the systemd credential cluster-token
	OnRemoval             string // StopOnRemoval or RejoinOnRemoval
	Voters                int    // 0: every member votes, except those of invite --learner
	MaxRequestBytes       int64
	MaxTxnOps             int64
	WatchProgressInterval time.Duration
	ElectionTimeout       time.Duration
	HashInterval          time.Duration // 0: no corruption check
	RepairsPerDay         int64         // 0: a corrupt member is not repaired
	CertTTL               time.Duration
	RaftLog               string
	AuthToken             string // in the syntax of auth.ParseTokenSetting
	AuthTokenTTL          int64  // seconds
	BcryptCost            int64
	ReserveBytes          int64    // -1: a share of the disk
	QuotaBytes            int64    // 0 or less: no quota
	MemoryBytes           int64    // 0: found out from the environment
	TracingAddress        string   // see TracingEndpoint; empty: no tracing
	TracingRate           int64    // per million requests
	CompactionMode        string   // CompactPeriodic or CompactByRevision
	AuditLog              string   // access-log: accesslog.Journal or the path of a file; empty: none
	AuditLogRules         []string // access-log-rules
	Administrators        string   // AnyAdministrator or RootAdministrator
	MetricsUsers          int64    // zero: no metrics by user
	BackupTo              string   // a directory, or the URL of a bucket; empty: no backups
	BackupEvery           time.Duration
	BackupKeep            string   // see archive.ParseKeep
	BackupS3Endpoint      string   // URL; empty: Amazon's
	BackupS3Region        string   // empty: the server tells it
	BackupS3Addressing    string   // auto, path or virtual-host
	BackupS3CAFile        string   // empty: the system's certificate authorities
	BackupS3Credentials   string   // keys, web-identity or instance-role
	BackupRecipients      []string // as they were written; see Recipients
	ContinuousBackupTo    string   // like BackupTo
	ContinuousBackupEvery time.Duration
	ContinuousBackupKeep  time.Duration // the restorable window
	ACMENames             []string
	ACMEAllow             []string
	ACMEDeny              []string
	CompactionRetention   string // see Retention

	TrustedCAFiles    []string
	TrustedCAUsers    []string // see outside.CheckRules
	ClientCRLFile     string
	CertFile, KeyFile string // empty: the member's certificate
	TLSMinVersion     string // see MinTLSVersion
}

// The values of on-removal.
const (
	StopOnRemoval   = "stop"
	RejoinOnRemoval = "rejoin"
)

// The values of administrators.
const (
	AnyAdministrator  = "any"
	RootAdministrator = "root"
)

// Default returns the settings of a member without any configuration.
func Default() Config {
	host, _ := os.Hostname() // MemberName has a name for none
	dir := "/var/lib/cleat"
	if systemd := os.Getenv("STATE_DIRECTORY"); systemd != "" {
		dir, _, _ = strings.Cut(systemd, ":")
	}
	return Config{
		Name:                  MemberName(host),
		DataDir:               dir,
		Socket:                "/run/cleat/cleat.sock",
		OnRemoval:             StopOnRemoval,
		MaxRequestBytes:       1536 << 10,
		MaxTxnOps:             128,
		WatchProgressInterval: 10 * time.Minute,
		ElectionTimeout:       500 * time.Millisecond,
		HashInterval:          time.Minute,
		RepairsPerDay:         2,
		KeepaliveMinTime:      5 * time.Second,
		KeepaliveInterval:     2 * time.Hour,
		KeepaliveTimeout:      20 * time.Second,
		KeepaliveIdlePings:    "refuse",
		CertTTL:               30 * 24 * time.Hour,
		TLSMinVersion:         "TLS1.3",
		RaftLog:               "wal",
		AuthToken:             "simple",
		AuthTokenTTL:          300,
		BcryptCost:            auth.DefaultCost,
		ReserveBytes:          -1,
		CompactionMode:        CompactPeriodic,
		BackupEvery:           time.Hour,
		BackupKeep:            "24 hourly, 7 daily, 4 weekly",
		BackupS3Addressing:    "auto",
		BackupS3Credentials:   "keys",
		ContinuousBackupEvery: 10 * time.Second,
		ContinuousBackupKeep:  7 * 24 * time.Hour,
		Administrators:        RootAdministrator,
	}
}

// MemberName returns the default name of a member on a host: the host name, or
// one made from it if a certificate cannot contain that.
func MemberName(host string) string {
	if host != "" && len(host) <= 64 && pki.CheckHosts(host) == nil {
		return host
	}
	words := strings.FieldsFunc(host, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9')
	})
	name := strings.Join(words, "-")
	if len(name) > 63 { // the checksum keeps long names apart that begin alike
		name = fmt.Sprintf("%s-%08x", name[:54], crc32.ChecksumIEEE([]byte(host)))
	}
	return cmp.Or(name, "cleat")
}

// Validate checks the ranges of the settings, and what must hold between them. Its
// errors wrap ErrConfig and are Problems.
func (c *Config) Validate() error { return c.problems().ErrorOrNil() }

func (c *Config) problems() (found Problems) {
	check := func(bad bool, name, format string, args ...any) {
		if bad {
			found = append(found, Problem{Setting: name, Text: fmt.Sprintf(format, args...)})
		}
	}
	check(c.Name == "" || len(c.Name) > 64, "name", "%q must have 1 to 64 characters", c.Name)
	if err := pki.CheckHosts(c.Name); err != nil && len(found) == 0 {
		check(true, "name", "%v; the name is part of this member's certificate", err)
	}
	check(!filepath.IsAbs(c.DataDir), "data-dir", "%q is not an absolute path", c.DataDir)
	check(!filepath.IsAbs(c.Socket), "socket", "%q is not an absolute path", c.Socket)
	check(len(c.Socket) > 107, "socket", "%q has %d bytes; the kernel allows at most 107", c.Socket, len(c.Socket))
	check(c.OnRemoval != StopOnRemoval && c.OnRemoval != RejoinOnRemoval, "on-removal", "%q is neither %s nor %s", c.OnRemoval, StopOnRemoval, RejoinOnRemoval)
	check(c.Voters < 0, "voters", "%d is negative", c.Voters)
	check(c.MaxRequestBytes < 1<<10 || c.MaxRequestBytes > 32<<20, "max-request-bytes", "%d is not between 1024 and 33554432", c.MaxRequestBytes)
	check(c.MaxTxnOps < 1 || c.MaxTxnOps > 1<<20, "max-txn-ops", "%d is not between 1 and 1048576", c.MaxTxnOps)
	check(c.WatchProgressInterval < 100*time.Millisecond, "watch-progress-interval", "%v is less than 100ms", c.WatchProgressInterval)
	check(c.ElectionTimeout < 50*time.Millisecond || c.ElectionTimeout > time.Minute, "election-timeout", "%v is not between 50ms and 1m", c.ElectionTimeout)
	check(c.HashInterval < 0, "hash-interval", "%v is negative", c.HashInterval)
	check(c.RepairsPerDay < 0 || c.RepairsPerDay > 1000, "repairs-per-day", "%d is not between 0 and 1000", c.RepairsPerDay)
	check(c.KeepaliveMinTime < 0, "grpc-keepalive-min-time", "%v is negative", c.KeepaliveMinTime)
	check(c.KeepaliveInterval != 0 && c.KeepaliveInterval < time.Second, "grpc-keepalive-interval", "%v is neither 0 nor at least 1s", c.KeepaliveInterval)
	check(c.KeepaliveTimeout < 0, "grpc-keepalive-timeout", "%v is negative", c.KeepaliveTimeout)
	check(c.KeepaliveIdlePings != "refuse" && c.KeepaliveIdlePings != "allow", "grpc-keepalive-idle-pings", "%q is neither refuse nor allow", c.KeepaliveIdlePings)
	check(c.CertTTL < time.Second, "cert-ttl", "%v is less than 1s", c.CertTTL) // only a member has an upper limit
	check(c.RaftLog != "wal" && c.RaftLog != "boltdb", "raft-log", "%q is neither wal nor boltdb", c.RaftLog)
	check(c.AuthTokenTTL < 1 || c.AuthTokenTTL > 365*24*60*60, "auth-token-ttl", "%d is not between 1 and 31536000 seconds", c.AuthTokenTTL)
	check(c.BcryptCost < auth.MinCost || c.BcryptCost > auth.MaxCost, "bcrypt-cost", "%d is not between %d and %d", c.BcryptCost, auth.MinCost, auth.MaxCost)
	check(c.ReserveBytes < -1, "reserve-bytes", "%d is negative", c.ReserveBytes)
	check(c.MemoryBytes != 0 && c.MemoryBytes < 128<<20, "memory-bytes", "%d is neither 0 nor at least 134217728", c.MemoryBytes)
	check(c.AuditLog != "" && c.AuditLog != accesslog.Journal && !filepath.IsAbs(c.AuditLog), "access-log", "%q is neither %s nor an absolute path", c.AuditLog, accesslog.Journal)
	_, err := accesslog.ParseRules(c.AuditLogRules)
	found.add("access-log-rules", err)
	check(c.Administrators != AnyAdministrator && c.Administrators != RootAdministrator, "administrators", "%q is neither %s nor %s", c.Administrators, AnyAdministrator, RootAdministrator)
	check(c.MetricsUsers < 0 || c.MetricsUsers > 1000, "metrics-users", "%d is not between 0 and 1000", c.MetricsUsers)
	check(c.TracingRate < 0 || c.TracingRate > 1_000_000, "distributed-tracing-sampling-rate", "%d is not between 0 and 1000000", c.TracingRate)
	check(c.CompactionMode != CompactPeriodic && c.CompactionMode != CompactByRevision, "auto-compaction-mode", "%q is neither %s nor %s", c.CompactionMode, CompactPeriodic, CompactByRevision)
	check(c.BackupEvery < time.Minute, "backup-every", "%v is less than 1m", c.BackupEvery)
	_, err = archive.ParseKeep(c.BackupKeep)
	found.add("backup-keep", err)
	if _, _, err := parseRetention(c.CompactionMode, c.CompactionRetention); err != nil {
		check(c.CompactionMode == CompactPeriodic || c.CompactionMode == CompactByRevision, "auto-compaction-retention", "%v", err)
	}
	found.add("backup-to", c.checkBackupPlace(c.BackupTo))
	found.add("continuous-backup-to", c.checkBackupPlace(c.ContinuousBackupTo))
	check(c.ContinuousBackupEvery < time.Second, "continuous-backup-every", "%v is less than 1s", c.ContinuousBackupEvery)
	check(c.ContinuousBackupKeep < time.Minute, "continuous-backup-keep", "%v is less than 1m", c.ContinuousBackupKeep)
	check(!slices.Contains([]string{"keys", "web-identity", "instance-role"}, c.BackupS3Credentials), "backup-s3-credentials",
		"it is none of keys, web-identity and instance-role; the keys themselves belong in /etc/credstore/cleatd.s3-keys")
	found.add("backup-recipients", c.checkRecipients())
	found.add("backup-s3-endpoint", s3.CheckEndpoint(c.BackupS3Endpoint))
	check(!slices.Contains([]string{"auto", "path", "virtual-host"}, c.BackupS3Addressing), "backup-s3-addressing", "%q is none of auto, path and virtual-host", c.BackupS3Addressing)
	_, acme := c.parseACME()
	return slices.Concat(found, c.addressProblems(), c.outsideProblems(), acme)
}

func (c *Config) checkBackupPlace(place string) error {
	switch {
	case place == "":
	case s3.IsURL(place):
		_, err := s3.ParseURL(place)
		return err
	case !filepath.IsAbs(place):
		return fmt.Errorf("%q is neither an absolute path nor s3://BUCKET/PREFIX", place)
	case strings.HasPrefix(filepath.Clean(place)+"/", filepath.Clean(c.DataDir)+"/"):
		return fmt.Errorf("%q is inside data-dir, and would be lost with it; use another disk", place)
	}
	return nil
}

func (c *Config) addressProblems() (found Problems) {
	found.add("advertise", CheckAdvertise(c.Advertise))
	found.add("advertise-client", c.checkAdvertiseClient())
	found.add("cert-names", checkCertNames(c.CertNames))
	if !IsHost(c.Advertise) {
		return found // the addresses below would repeat it
	}
	if a := c.TracingAddress; a != "" && !isWebURL(a) && (strings.Contains(a, "://") || !isHostPort(a) && (!IsHost(a) || pki.CheckHosts("localhost", TrimBrackets(a)) != nil)) {
		found.add("distributed-tracing-address", fmt.Errorf("%q is neither HOST, HOST:PORT nor an http:// or https:// URL", a))
	}
	for _, a := range []struct{ setting, address, port string }{
		{"listen-client", c.ClientAddress(c.Advertise), "2379"}, {"listen-peer", c.PeerAddress(c.Advertise), "2380"},
		{"listen-ca", c.CAAddress(c.Advertise), "2381"}, {"listen-metrics", c.ListenMetrics, "2382"},
	} {
		if a.address != "" {
			found.add(a.setting, checkListen(a.address, a.port))
		}
	}
	found.add("listen-agent", c.checkListenAgent())
	for _, member := range c.Join {
		found.add("join", CheckJoin(member))
	}
	return found
}

// numbersAndDots matches what looks like an IPv4 address.
var numbersAndDots = regexp.MustCompile(`^[0-9]+\.[0-9.]*$`)

// CheckAdvertise refuses a host at which others cannot reach a member. It accepts
// an empty one.
func CheckAdvertise(host string) error {
	if host == "" {
		return nil
	}
	if !IsHost(host) {
		return fmt.Errorf("%q is not a host name or address without a port; set ports with listen-client, listen-peer and listen-ca", host)
	}
	bare := TrimBrackets(host)
	ip, err := netip.ParseAddr(bare)
	ip = ip.Unmap().WithZone("")
	switch {
	case err != nil && numbersAndDots.MatchString(bare):
		return fmt.Errorf("%q is not a valid IP address", host)
	case err == nil && (ip.IsUnspecified() || ip.IsMulticast() || ip == netip.AddrFrom4([4]byte{255, 255, 255, 255})):
		return fmt.Errorf("%q is not the address of a machine, so others cannot connect to it; use this machine's own address or name, "+
			"and listen-client, listen-peer and listen-ca to listen on all addresses", host)
	}
	return pki.CheckHosts("localhost", bare)
}

// IsHost reports whether text looks like a host name or an address without a port.
func IsHost(text string) bool {
	return !strings.ContainsAny(text, " /") && strings.Count(text, ":") != 1
}

func isHostPort(text string) bool {
	_, _, err := net.SplitHostPort(text)
	return err == nil
}

func isWebURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != ""
}

// TracingEndpoint returns distributed-tracing-address with the port of OTLP over
// gRPC if it has none. An https URL without a port means 443, as usual.
func (c *Config) TracingEndpoint() string {
	const port = "4317"
	a := c.TracingAddress
	if u, err := url.Parse(a); err == nil && isWebURL(a) {
		if u.Scheme == "http" && u.Port() == "" {
			u.Host = net.JoinHostPort(u.Hostname(), port)
		}
		return u.String()
	}
	if a == "" || isHostPort(a) {
		return a
	}
	return net.JoinHostPort(TrimBrackets(a), port)
}

// ClientAddress returns the address to listen on for clients: listen-client, else
// the advertised host, else loopback.
func (c *Config) ClientAddress(advertise string) string {
	return listenAddress(c.ListenClient, cmp.Or(advertise, "127.0.0.1"), "2379")
}

// PeerAddress returns the address to listen on for other members: listen-peer,
// else the advertised host. It is empty if neither is known.
func (c *Config) PeerAddress(advertise string) string {
	return listenAddress(c.ListenPeer, advertise, "2380")
}

// MinLeaseTTL returns the shortest TTL of a lease in seconds. As in etcd, a lease
// must outlive an election, and lasts at least 2 seconds.
func (c *Config) MinLeaseTTL() int64 {
	ttl := int64((c.ElectionTimeout*3/2 + time.Second - 1) / time.Second)
	return max(ttl, 2)
}

// RequestTimeout returns the timeout of a proposal whose caller has set no
// deadline. It is etcd's formula, with etcd's default as the minimum.
func (c *Config) RequestTimeout() time.Duration {
	return max(7*time.Second, 5*time.Second+2*c.ElectionTimeout)
}

// CAAddress returns the address on which the CA listens for clients: listen-ca,
// else the advertised host. It is empty if neither is known.
func (c *Config) CAAddress(advertise string) string {
	return listenAddress(c.ListenCA, advertise, "2381")
}

func listenAddress(setting, host, port string) string {
	if setting != "" || host == "" {
		return setting
	}
	return net.JoinHostPort(TrimBrackets(host), port)
}

// ACMEPolicy returns the names and networks for which ACME clients may get
// certificates. The settings must be valid.
func (c *Config) ACMEPolicy() ca.Policy {
	p, _ := c.parseACME()
	return p
}

func (c *Config) parseACME() (p ca.Policy, found Problems) {
	var err error
	p.Names, err = ca.ParseNames(c.ACMENames)
	found.add("acme-names", err)
	p.Allow, err = ca.ParseNetworks(c.ACMEAllow)
	found.add("acme-allow", err)
	p.Deny, err = ca.ParseNetworks(c.ACMEDeny)
	found.add("acme-deny", err)
	return p, found
}

// CertificateHosts returns the names for this member's certificate.
func (c *Config) CertificateHosts(advertised string) []string {
	hosts := []string{c.Name, "localhost", "127.0.0.1", "::1"}
	listening, _, _ := net.SplitHostPort(c.ClientAddress(advertised)) // the settings are valid
	if net.ParseIP(listening).IsUnspecified() {
		listening = ""
	}
	forClients, _ := c.AdvertisedClient()
	hosts = slices.Concat(hosts, []string{TrimBrackets(advertised), listening, forClients}, c.CertNames)
	return slices.DeleteFunc(unique(hosts), func(host string) bool { return host == "" })
}

// TrimBrackets removes the brackets around an IPv6 address in a URL.
func TrimBrackets(host string) string { return strings.Trim(host, "[]") }

func unique(values []string) []string {
	var out []string
	for _, v := range values {
		if !slices.Contains(out, v) {
			out = append(out, v)
		}
	}
	return out
}

// TokenTTL returns the lifetime of a simple authentication token after its last use.
func (c *Config) TokenTTL() time.Duration { return time.Duration(c.AuthTokenTTL) * time.Second }

// TokenSetting returns auth-token in the syntax of auth.ParseTokenSetting, which
// knows neither days nor weeks.
func (c *Config) TokenSetting() string {
	options := strings.Split(c.AuthToken, ",")
	for i, option := range options {
		if text, is := strings.CutPrefix(option, "ttl="); is {
			if ttl, err := duration.Parse(text); err == nil {
				options[i] = "ttl=" + ttl.String()
			}
		}
	}
	return strings.Join(options, ",")
}
