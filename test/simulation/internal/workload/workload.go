// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"
)

// Target is a machine that clients talk to.
type Target struct {
	Name  string
	Agent bool // an agent has only the user root
	// Dial returns a connection that is authenticated as a user by its certificate, and
	// reaches whichever process runs on the machine. The workload closes it.
	Dial func(user string) *grpc.ClientConn
	// DialTenant returns a connection of root that has only the keys below TenantPrefix.
	// It is nil if the machine has no tenant.
	DialTenant func() *grpc.ClientConn
	// Interrupted returns when the member last started or began to install a checkpoint.
	Interrupted func() time.Duration
}

// Config describes a workload. Its functions must neither block nor call the workload.
type Config struct {
	Seed      uint64
	Focus     string // the area of the run, which may shape the profile
	Round     uint64 // how many earlier seeds have this focus
	Auth      bool   // the clients enable authentication, and change users and roles
	Cluster   uint64 // the ID
	Targets   []Target
	Drift     float64                 // a member's clock may run this much faster or slower; 0.3 is 30 %
	Tight     bool                    // disks or quotas are small: writes may be refused, and only Fill writes much
	Retention time.Duration           // of automatic compactions, if they happen during a run
	Idleness  float64                 // multiplies the pauses between requests
	Now       func() time.Duration    // the simulation's true clock
	Fail      func(rule, text string) // reports a violation
	Reach     func(state string)      // reports one of States

	EventCache  int // bytes of recent events that a member keeps in memory
	RecordCache int // the same for the newest versions of keys
}

// The rules that Config.Fail gets.
const (
	ruleState      = "members apply commands as the model does"
	ruleResponse   = "responses match the model"
	ruleOnce       = "a write is applied at most once, and never if refused"
	ruleFresh      = "reads do not go back"
	ruleDeposed    = "a deposed leader confirms nothing"
	rulePermission = "permissions hold"
	ruleLease      = "leases last for their TTL"
	ruleWatch      = "watchers get every event once and in order"
	ruleLock       = "the oldest contender holds the lock"
	ruleTenant     = "a tenant reaches only its keys and leases"
	ruleRetention  = "automatic compactions keep the retention"
	ruleSnapshot   = "a snapshot has the keys and leases of one revision"
	ruleFinish     = "a healthy cluster serves its clients"
)

const (
	reachLateWrite     = "a write is applied after its client gave up"
	reachCompressed    = "a command has a compressed value"
	reachRepeat        = "a transaction puts and deletes one key"
	reachStaleRead     = "a serializable read is stale"
	reachCompactedRead = "a read finds its revision compacted"
	reachChunks        = "a range is streamed in chunks"
	reachDenied        = "a read is denied"
	reachToken         = "a token is refused after its password has changed"
	reachExpiry        = "a lease expires with its keys"
	reachStaleExpiry   = "a deposed leader's expiry reaches the log"
	reachLateRenewal   = "a renewal finds its lease expired"
	reachResumed       = "a watcher resumes on a new stream"
	reachCompacted     = "a watcher is canceled by a compaction"
	reachRevoked       = "a watcher loses its permission"
	reachFragment      = "a revision arrives in fragments"
	reachProgress      = "a watcher is told its progress"
	reachFull          = "a write is refused for lack of space"
	reachLargeDelete   = "a delete is refused for lack of space"
	reachCheckpoint    = "a renewal resets the checkpoint of a lease"
	reachRetention     = "the history is compacted automatically"
	reachReadLimit     = "a write exceeds the read budget"
	reachEntryFull     = "a write waits for an entry with read budget"
	reachRevocations   = "a write is refused at apply because of a revocation"
	reachForeignLease  = "a tenant is refused another's lease"
	reachSnapshot      = "a snapshot of a compacted history is checked"
	reachLockWait      = "a lock passes to a waiting contender"
)

// States are the rare states that a long run must reach.
var States = []string{
	reachLateWrite, reachRepeat, reachCompressed, reachStaleRead, reachCompactedRead, reachChunks, reachDenied, reachToken,
	reachExpiry, reachStaleExpiry, reachLateRenewal, reachResumed, reachCompacted, reachRevoked, reachFragment, reachProgress, reachLockWait,
	reachFull, reachLargeDelete, reachCheckpoint, reachRetention, reachReadLimit, reachEntryFull, reachForeignLease, reachSnapshot,
	reachRevocations,
}

// Workload is the clients of one run with their checker. Its methods may be called
// concurrently.
type Workload struct {
	config  Config
	profile profile
	targets []*target
	tenants []*target // those with a tenant

	// Set by Start. Requests end with traffic, and watch streams with lifetime.
	traffic, lifetime context.Context
	stopTraffic, stop context.CancelFunc
	clients, watching sync.WaitGroup

	mu       sync.Mutex // guards the fields below; nobody blocks while holding it
	advanced sync.Cond  // the model has new entries, or checks have to give up
	*model
	logState
	calls      uint64 // the last ID
	writes     map[string]*equalWrites
	acked      int                     // the newest point of an acknowledged write
	aged       time.Duration           // when the leases last became older
	alarmUntil time.Duration           // until then NOSPACE is the clients' own doing
	renewals   map[int64]time.Duration // when the last one of a lease was sent
	onGrant    map[int64][]func()      // see atGrant
	kept       int64                   // the lease of keepLease, or 0
	tokens     []string                // that logins have returned since the last change of the password
	sightings  map[uint64][]sighting
	streams    []*watchStream // by slot; nil while it has none
	bursting   chan struct{}  // closed when the next burst begins
	failures   []failure
	inFlight   *sync.WaitGroup // calls for which FailuresDuring waits; nil: it does not run
	events     int             // that watchers have received
	violated   bool
}

// target is a Target with its connections.
type target struct {
	Target
	conns  map[string]*grpc.ClientConn // by user; complete after Start
	tenant *grpc.ClientConn            // or nil
	floor  position                    // under the workload's lock
}

// New returns a workload that has no clients yet. It must learn of all entries.
func New(c Config) *Workload {
	w := &Workload{
		config: c, profile: newProfile(rand.New(rand.NewPCG(c.Seed, 0xc11e)), c.Auth), model: newModel(),
		entries: map[uint64]appliedEntry{}, announcedAt: map[uint64]time.Duration{}, alarms: map[alarm]bool{},
		writes: map[string]*equalWrites{}, sightings: map[uint64][]sighting{}, renewals: map[int64]time.Duration{}, onGrant: map[int64][]func(){},
	}
	if shape := shapes[c.Focus]; shape != nil {
		shape(&w.profile, rand.New(rand.NewPCG(c.Seed, 0xc120)), c.Round)
	}
	w.profile.pause = time.Duration(float64(w.profile.pause) * c.Idleness)
	if c.Tight {
		w.profile.tighten()
	}
	w.advanced.L, w.bursting = &w.mu, make(chan struct{})
	for _, t := range c.Targets {
		w.targets = append(w.targets, &target{Target: t, conns: map[string]*grpc.ClientConn{}})
	}
	return w
}

// Start starts the clients of a cluster that is formed.
func (w *Workload) Start() {
	w.lifetime, w.stop = context.WithCancel(context.Background())
	w.traffic, w.stopTraffic = context.WithCancel(w.lifetime)
	for _, t := range w.targets {
		for _, name := range w.usersOf(t) {
			t.conns[name] = t.Dial(name)
		}
		if t.DialTenant != nil {
			t.tenant, w.tenants = t.DialTenant(), append(w.tenants, t)
		}
	}
	first := &client{w: w, ctx: w.traffic, Rand: rand.New(rand.NewPCG(w.config.Seed, 0xc11f)), keys: w.profile.keys}
	first.fork().spawn((*client).prepare)
	first.fork().spawn((*client).runBursts)
	if w.profile.keepsLease {
		first.fork().spawn((*client).keepLease)
	}
	if w.profile.crowds {
		first.fork().spawn((*client).runCrowds)
	}
	for range w.profile.pollers {
		first.fork().spawn((*client).runProgressPolls)
	}
	for _, t := range w.targets {
		first.fork().on(t, root).spawn((*client).runSteadily)
		if w.profile.audits && !t.Agent {
			first.fork().on(t, root).spawn((*client).audit)
		}
	}
	w.locked(func() { w.streams = make([]*watchStream, w.profile.streams+len(w.tenants)) })
	for slot := range w.streams {
		c := first.fork()
		if slot >= w.profile.streams {
			c = c.asTenant()
		}
		w.watching.Go(func() { c.runWatches(slot) })
	}
}

func (w *Workload) usersOf(t *target) []string {
	if t.Agent || !w.profile.auth {
		return users[:1]
	}
	return users
}

// Summary tells what the clients have done.
func (w *Workload) Summary() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprintf("%d requests, %d failed; %d revisions, %d lease IDs, %d events watched; %v",
		w.calls, len(w.failures), w.revision(), len(w.grants), w.events, w.profile)
}

// verify runs a check, which returns a problem or "", under the lock. It repeats a check
// that fails until the model has all entries that members had begun to apply.
func (w *Workload) verify(rule string, subject fmt.Stringer, check func() string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	problem := check()
	for horizon := w.horizonLocked(); problem != "" && w.index < horizon && !w.violated && w.lifetime.Err() == nil; problem = check() {
		w.advanced.Wait()
	}
	if problem != "" {
		w.failf(rule, "%v %s", subject, problem)
	}
	return problem == ""
}

// failf reports only the first violation, because later ones mostly follow from it. The
// caller holds the lock.
func (w *Workload) failf(rule, format string, args ...any) {
	if !w.violated {
		w.violated = true
		w.config.Fail(rule, fmt.Sprintf(format, args...))
		w.advanced.Broadcast()
	}
}

func (w *Workload) locked(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fn()
}

// fastest and slowest return the true time in which a member's clock may advance by d.
func (w *Workload) fastest(d time.Duration) time.Duration {
	return time.Duration(float64(d) / (1 + w.config.Drift))
}

func (w *Workload) slowest(d time.Duration) time.Duration {
	return time.Duration(float64(d) / (1 - w.config.Drift))
}
