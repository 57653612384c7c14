// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/crypto/bcrypt"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
)

// reloadableMember is a member with settings that the test can change.
type reloadableMember struct {
	*testMember
	said *logBuffer
	next atomic.Pointer[settings.Config]
	bad  error // what reading the settings fails with
}

func beginReloading(t *testing.T, o Options) *reloadableMember {
	t.Helper()
	r := &reloadableMember{said: new(logBuffer)}
	o.Logger = slog.New(slog.NewTextHandler(r.said, &slog.HandlerOptions{Level: o.Level}))
	o.Reload = func() (settings.Config, error) { return *r.next.Load(), r.bad }
	r.next.Store(&o.Config)
	r.testMember = startMember(t, o)
	limit := debug.SetMemoryLimit(-1)
	t.Cleanup(func() { debug.SetMemoryLimit(limit) })
	return r
}

// reloadWith changes the settings and reloads them.
func (r *reloadableMember) reloadWith(change func(*settings.Config)) process.ReloadResult {
	r.t.Helper()
	c := *r.next.Load()
	change(&c)
	r.next.Store(&c)
	result := make(chan process.ReloadResult, 1)
	select {
	case r.d.process.ReloadRequests <- result:
		return <-result
	case <-testContext(r.t).Done():
		r.t.Fatal("the member does not reload")
		return process.ReloadResult{}
	}
}

// effects has a check of the effect for each setting that a reload can change. A
// new setting needs one.
var effects = map[string]struct {
	value string
	seen  func(*reloadableMember) error
}{
	"log-level": {"warn", func(r *reloadableMember) error { return want(r.d.level.Level(), slog.LevelWarn) }},
	"max-request-bytes": {"2048", func(r *reloadableMember) error {
		return wantError(r.put("k", 4096), rpctypes.ErrRequestTooLarge)
	}},
	"max-txn-ops": {"1", func(r *reloadableMember) error {
		_, err := r.client.Txn(testContext(r.t)).Then(clientv3.OpGet("a"), clientv3.OpGet("b")).Commit()
		return wantError(err, rpctypes.ErrTooManyOps)
	}},
	"watch-progress-interval": {"100ms", func(r *reloadableMember) error {
		// A new context, because the client shares a stream between watches of one.
		ctx := clientv3.WithRequireLeader(testContext(r.t))
		for n := range r.client.Watch(ctx, "idle", clientv3.WithProgressNotify()) {
			if n.IsProgressNotify() {
				return nil
			}
		}
		return errors.New("no notice of progress")
	}},
	"join": {"127.0.0.1:1", func(r *reloadableMember) error {
		return want(strings.Join(r.member().services.members.SearchAddresses(r.t.Context()), ","), "127.0.0.1:1")
	}},
	"cluster-token-file": {"DIR/token", func(r *reloadableMember) error {
		_, err := credential.ClusterToken(r.d.process.Config()) // each machine that asks is checked with it
		return err
	}},
	"hash-interval": {"7m", func(r *reloadableMember) error { return want(r.d.process.Config().HashInterval, 7*time.Minute) }}, // and TestRunWithSettings_RestartsTheTask
	"cert-ttl": {"100h", func(r *reloadableMember) error {
		certificates := r.member().certificates.authority.Certificates()
		leaf := certificates[len(certificates)-1]
		return want(leaf.NotAfter.Sub(leaf.NotBefore).Round(time.Hour), 100*time.Hour)
	}},
	"auth-token-ttl": {"60", func(r *reloadableMember) error { return want(r.d.process.Config().TokenTTL(), time.Minute) }}, // and auth: TestToken_TTLChangesForExistingTokens
	"bcrypt-cost": {"5", func(r *reloadableMember) error {
		hash, err := r.member().frontend.passwords.Hash(testContext(r.t), "x")
		if err != nil {
			return err
		}
		cost, err := bcrypt.Cost(hash)
		return errors.Join(err, want(cost, 5))
	}},
	"reserve-bytes": {fmt.Sprint(math.MaxInt64 / 2), func(r *reloadableMember) error {
		return r.until(func() error { return wantError(r.put("k", 1), rpctypes.ErrNoSpace) })
	}},
	"quota-backend-bytes": {"1", func(r *reloadableMember) error {
		s, err := r.client.Status(testContext(r.t), "unix://"+r.d.process.Config().Socket)
		if err != nil {
			return err
		}
		return errors.Join(want(s.DbSizeQuota, 1), wantError(r.put("k", 1), rpctypes.ErrNoSpace))
	}},
	"memory-bytes": {"17179869184", func(r *reloadableMember) error { return want(debug.SetMemoryLimit(-1), 16<<30) }},
	"distributed-tracing-sampling-rate": {"7", func(r *reloadableMember) error {
		return want(r.member().frontend.tracing.String(), "TraceIDRatioBased{7e-06}")
	}},
	"auto-compaction-mode": {"revision", func(r *reloadableMember) error {
		_, revisions := r.d.process.Config().Retention() // and compaction.go: TestCompactor_TakesTheSettings
		return want(revisions, 1000000)
	}},
	"auto-compaction-retention": {"2h", func(r *reloadableMember) error {
		retention, _ := r.d.process.Config().Retention()
		return want(retention, 2*time.Hour)
	}},
	"advertise-client": {"db.example:7", func(r *reloadableMember) error {
		return r.until(func() error {
			urls := strings.Join(clientEndpoints(r.member().storage.machine), " ")
			return errors.Join(want(urls, "https://db.example:7"), r.checkCertifiedAs("db.example"))
		})
	}},
	"cert-names":    {"lb.example,10.0.0.9", func(r *reloadableMember) error { return r.checkCertifiedAs("lb.example", "10.0.0.9") }},
	"listen-client": {"127.0.0.1:0 ", func(r *reloadableMember) error { return nil }}, // TestListeners_MoveToAnOverlappingAddress
	"repairs-per-day": {"5", func(r *reloadableMember) error {
		return want(r.d.role.(*member).repairs.get().Settings.Config().RepairsPerDay, 5)
	}},
	"voters": {"3", func(r *reloadableMember) error {
		return want(r.d.role.(*member).services.members.Settings.Config().Voters, 3)
	}},
	"metrics-users": {"5", func(r *reloadableMember) error {
		return want(r.d.role.(*member).frontend.limits().MetricsUsers, 5) // and api: TestActivity_CountsForTheUserOfAToken
	}},
	"acme-names": {"*.example.internal", func(r *reloadableMember) error {
		return want(len(r.d.process.Config().ACMENames), 1) // and pki/ca: TestACME_IsOffWithoutAllowedNames
	}},
	"administrators":       {"", nil}, // TestAdministrators_FollowReloads
	"access-log":           {"", nil}, // TestAccessLog_FollowsReloads
	"access-log-rules":     {"", nil}, // likewise
	"acme-allow":           {"127.0.0.0/8", func(r *reloadableMember) error { return want(len(r.d.process.Config().ACMEPolicy().Allow), 1) }},
	"acme-deny":            {"10.0.0.0/8,10.1.2.3", func(r *reloadableMember) error { return want(len(r.d.process.Config().ACMEPolicy().Deny), 2) }},
	"listen-ca":            {"", nil}, // TestCAListener_OpenedMovedAndClosedByReload
	"listen-metrics":       {"", nil}, // TestMetricsListener_OpenedMovedAndClosedByReload
	"backup-to":            {"", nil}, // TestBackups_FollowReloads
	"backup-every":         {"", nil}, // likewise
	"backup-keep":          {"", nil}, // likewise
	"backup-s3-endpoint":   {"", nil}, // TestBackups_ToABucket
	"backup-s3-region":     {"", nil}, // likewise
	"backup-s3-addressing": {"", nil}, // likewise
	"backup-s3-ca-file":    {"", nil}, // likewise
	"trusted-ca-file":      {"", nil}, // test/session: TestOutside_ReloadAndStatus
	"trusted-ca-users":     {"", nil}, // likewise
	"client-crl-file":      {"", nil}, // likewise
	"cert-file":            {"", nil}, // likewise
	"key-file":             {"", nil}, // likewise
	"tls-min-version":      {"", nil}, // likewise
	"listen-agent":         {"", nil}, // TestAgent_ServesLoopbackAsTheNamedUser
	"listen-peer":          {"", nil}, // TestCAListener_OpenedMovedAndClosedByReload
	"advertise":            {"", nil}, // likewise

	"continuous-backup-to":    {"", nil}, // TestBackups_ContinuousOneFollowsReloads
	"continuous-backup-every": {"", nil}, // likewise
	"continuous-backup-keep":  {"", nil}, // likewise
	"backup-s3-credentials":   {"", nil}, // likewise
	"backup-recipients":       {"", nil}, // TestBackups_AreEncryptedAfterAReload, TestContinuous_FollowsItsRecipients
}

func want[T comparable](got, wanted T) error {
	if got != wanted {
		return fmt.Errorf("got %v, want %v", got, wanted)
	}
	return nil
}

func wantError(got, wanted error) error {
	if !errors.Is(got, wanted) {
		return fmt.Errorf("got %v, want %v", got, wanted)
	}
	return nil
}

// until repeats a check until it succeeds, and returns its last error.
func (r *reloadableMember) until(ask func() error) error {
	limit := testContext(r.t)
	for {
		err := ask()
		if err == nil || limit.Err() != nil {
			return err
		}
	}
}

func TestReload_SettingsTakeEffectAsDocumented(t *testing.T) {
	fixed := map[string]string{
		"name": "other", "data-dir": "/elsewhere", "socket": "/elsewhere.sock", "election-timeout": "7s", "on-removal": "rejoin",
		"auth-token": "simple,", "distributed-tracing-address": "localhost:4317",
		"token-file": "/t", "grpc-keepalive-min-time": "1s", "grpc-keepalive-interval": "1s", "grpc-keepalive-timeout": "1s", "grpc-keepalive-idle-pings": "allow",
	}
	dir := shortDir(t)
	write(t, filepath.Join(dir, "token"), rand.Text()+rand.Text())
	options := testOptions(t, dir)
	options.Config.MemoryBytes = 8 << 30 // the caches have their full size, whatever the machine has
	r := beginReloading(t, options)
	for _, s := range settings.All() {
		before := *r.d.process.Config()
		set := func(value string) process.ReloadResult {
			return r.reloadWith(func(c *settings.Config) {
				if err := s.Set(c, value); err != nil {
					t.Fatal(err)
				}
			})
		}
		switch s.TakesEffect {
		case settings.OnReload:
			e, known := effects[s.Name]
			if !known {
				t.Errorf("%s: this test has no check of its effect", s.Name)
			}
			if e.seen == nil || s.Name == "listen-client" {
				continue
			}
			o := set(strings.Replace(e.value, "DIR", dir, 1))
			if o.Err != nil || len(o.Changed) != 1 || o.Changed[0].Name != s.Name || o.Pending != nil {
				t.Errorf("%s: %+v", s.Name, o)
			}
			if err := e.seen(r); err != nil {
				t.Errorf("%s: %v", s.Name, err)
			}
			if o := set(s.Text(&before)); o.Err != nil {
				t.Errorf("%s, back: %v", s.Name, o.Err)
			}
		case settings.OnRestart, settings.OnFirstStart:
			value, known := fixed[s.Name]
			if s.Name == "raft-log" {
				continue // another one is a fault: TestReload_InvalidConfigurationChangesNothing
			}
			if !known {
				t.Errorf("%s: this test has no value for it", s.Name)
				continue
			}
			o := set(value)
			if o.Err != nil || o.Changed != nil || (len(o.Pending) == 1) != (s.TakesEffect == settings.OnRestart) {
				t.Errorf("%s: %+v", s.Name, o)
			}
			if now := r.d.process.Config(); s.TakesEffect == settings.OnRestart && !s.Equal(&before, now) {
				t.Errorf("%s has become %s", s.Name, s.Text(now))
			}
			old := s.Text(&before)
			if old == "" {
				old = `""`
			}
			line := fmt.Sprintf("at the next restart\" setting=%s old=%s new=", s.Name, old)
			if logged := strings.Contains(r.said.String(), line); logged != (s.TakesEffect == settings.OnRestart) {
				t.Errorf("%s: the log names it: %v", s.Name, logged)
			}
			set(s.Text(&before))
		default:
			t.Errorf("%s does not say when it takes effect", s.Name)
		}
	}
	if err := r.until(func() error { return r.put("after", 10) }); err != nil {
		t.Error(err)
	}
}

func TestReload_InvalidConfigurationChangesNothing(t *testing.T) {
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	r := beginReloading(t, testOptions(t, shortDir(t)))
	pem := filepath.Join(r.member().PKIDir(), "member.pem")
	kept, err := os.ReadFile(pem)
	if err != nil {
		t.Fatal(err)
	}
	good := *r.next.Load()
	for name, c := range map[string]struct {
		change func(*settings.Config)
		bad    error
		pem    []byte
		want   string
	}{
		"an unreadable configuration":   {bad: fmt.Errorf("%w: unknown key \"x\"", ErrConfig), want: "unknown key"},
		"a bad combination":             {change: func(c *settings.Config) { c.CompactionMode, c.CompactionRetention = settings.CompactByRevision, "1h" }, want: "auto-compaction-retention"},
		"an address in use":             {change: func(c *settings.Config) { c.ListenClient = busy.Addr().String() }, want: "address already in use"},
		"an address of another machine": {change: func(c *settings.Config) { c.ListenClient = "192.0.2.1:0" }, want: "listen-client"},
		"another log":                   {change: func(c *settings.Config) { c.RaftLog = "boltdb" }, want: "change the setting back"},
		"a missing key for tokens":      {change: func(c *settings.Config) { c.AuthToken = "jwt,sign-method=RS256,pub-key=/none" }, want: "auth-token"},
		"a missing cluster token":       {change: func(c *settings.Config) { c.ClusterTokenFile = "/none" }, want: "cluster-token-file"},
		"a file as the socket":          {change: func(c *settings.Config) { c.Socket = pem }, want: "is not a socket"},
		"a damaged certificate":         {pem: []byte("nonsense"), want: pem},
	} {
		t.Run(name, func(t *testing.T) {
			defer r.next.Store(&good)
			r.bad = c.bad
			if c.pem != nil {
				if err := os.WriteFile(pem, c.pem, 0o600); err != nil {
					t.Fatal(err)
				}
				defer func() {
					if err := os.WriteFile(pem, kept, 0o600); err != nil {
						t.Error(err)
					}
				}()
			}
			listener, errorsBefore := r.d.process.Listeners.Named(listen.Client)[0], strings.Count(r.said.String(), "level=ERROR")
			o := r.reloadWith(func(now *settings.Config) {
				now.MaxTxnOps, now.LogLevel = 1, slog.LevelError // valid changes
				if c.change != nil {
					c.change(now)
				}
			})
			r.bad = nil
			if o.Err == nil || !strings.Contains(o.Err.Error(), c.want) {
				t.Errorf("got %v, want %q", o.Err, c.want)
			}
			if now := *r.d.process.Config(); !reflect.DeepEqual(now, good) || r.d.level.Level() != slog.LevelInfo || r.d.process.Listeners.Named(listen.Client)[0] != listener {
				t.Errorf("something has changed: %+v", now)
			}
			if n := strings.Count(r.said.String(), "level=ERROR") - errorsBefore; n != 1 {
				t.Errorf("%d lines of the log are errors", n)
			}
			if s := r.member().statusText(); !strings.Contains(s, "configuration reload failed: ") || !strings.Contains(s, c.want) || strings.Contains(s, "\n") {
				t.Errorf("systemd got %q", s)
			}
			if s, err := r.adminClient().Status(testContext(t), new(admin.StatusRequest)); !strings.Contains(s.GetReloadFailure(), c.want) {
				t.Errorf("the status has %q, %v", s.GetReloadFailure(), err)
			}
		})
	}
	if o := r.reloadWith(func(c *settings.Config) { c.MaxTxnOps = 7 }); o.Err != nil || strings.Contains(r.member().statusText(), "failed") {
		t.Errorf("after a good one: %v, %s", o.Err, r.member().statusText())
	}
	if s, err := r.adminClient().Status(testContext(t), new(admin.StatusRequest)); err != nil || s.ReloadFailure != "" {
		t.Errorf("after a good one the status has %q, %v", s.GetReloadFailure(), err)
	}
}

func TestReload_FirstPeerListenerNeedsARestart(t *testing.T) {
	r := beginReloading(t, testOptions(t, shortDir(t)))
	o := r.reloadWith(func(c *settings.Config) { c.Advertise = "localhost" })
	if o.Err != nil || o.Changed != nil || len(o.Pending) != 1 || o.Pending[0] != (process.SettingChange{Name: "advertise", Old: "", New: "localhost"}) {
		t.Errorf("%+v", o)
	}
	if r.d.process.Config().Advertise != "" || r.d.process.Listeners.Named(listen.Peer) != nil {
		t.Error("it has already taken effect")
	}
}

// Changes of other settings must not interrupt the task.
func TestRunWithSettings_RestartsTheTask(t *testing.T) {
	r := beginReloading(t, testOptions(t, shortDir(t)))
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	began := make(chan time.Duration)
	ended := make(chan error, 1)
	go func() {
		ended <- r.d.process.Settings.Run(ctx, []string{"hash-interval"}, func(ctx context.Context, c *settings.Config) error {
			began <- c.HashInterval
			if c.HashInterval == 0 {
				return nil // the task has nothing to do
			}
			<-ctx.Done()
			return nil
		})
	}()
	<-began
	for _, every := range []time.Duration{time.Hour, 0, 2 * time.Hour} {
		r.reloadWith(func(c *settings.Config) { c.MaxTxnOps++ }) // a setting that the task does not use
		r.reloadWith(func(c *settings.Config) { c.HashInterval = every })
		if got := <-began; got != every {
			t.Errorf("it uses %v, want %v", got, every)
		}
	}
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
