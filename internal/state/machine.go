// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// The side tables beside the keys. Their letters are on disk.
const (
	tableMeta    = 'M' // the cluster's ID and format, the digest, and the version of the revocations
	tableLease   = 'l' // leases and their attached keys
	tableLedger  = 'c' // the ledger: buckets of items that may expire
	tableExpiry  = 'x' // the ledger's items by expiry
	tableMember  = 'p' // the members (see members.go)
	tableRemoved = 'q' // the IDs of removed members
	tableAlarm   = 'a' // alarms (see alarm.go)
	tableTime    = 't' // when revisions were made (see origin.go)
	tableUser    = 'w' // who made them
	tableAuth    = 'u' // users, roles, and whether authentication is enabled (see package auth)
)

var metaCluster = []byte("cluster")

// Config configures a [Machine].
type Config struct {
	Store  *kv.Store
	Leases *lease.Table
	Logger *slog.Logger

	// Tokens registers logins; nil: the machine creates its own.
	Tokens *auth.Tokens

	// MaxFormat is the newest format that this member supports; zero: Format.
	MaxFormat uint32

	// Fatal is called once, when the machine cannot apply a committed command.
	// It may return; Apply then returns nil from then on.
	Fatal func(error)
}

// Machine applies committed commands to the store. It implements raft.Machine.
type Machine struct {
	store     *kv.Store
	leases    *lease.Table
	tokens    *auth.Tokens
	log       *slog.Logger
	fatal     func(error)
	maxFormat uint32 // the newest format that this member supports

	// mu admits one writer at a time: Apply, or the small commits of Persist
	// and Checkpoint.
	mu         sync.Mutex
	failed     error    // set once, by failLocked
	lastWriter writer   // who made the newest revision
	users      userRuns // of the entry being applied
	digest     uint32   // of the commands applied so far
	writers    leaseWriters
	until      int64 // see ApplyUntil; zero: no limit

	forgottenTerm, forgottenIndex uint64 // see ForgetLogins; guarded by mu
	replacements                  uint64 // see Replacements; guarded by mu

	lastChange atomic.Uint64 // see LastChange
	changed    chan struct{} // has a value after lastChange has grown; see AwaitUntimed
	untimed    atomic.Bool   // no time follows the last command that needs one

	digests recentDigests
	clock   clock

	cluster atomic.Pointer[cluster]     // written under mu; never nil after New
	rules   atomic.Pointer[activeRules] // written under mu; never nil after New

	rulesObservers []func(*auth.Rules) // guarded by mu

	ledgerWaiters ledgerWaiters // notified when a bucket changes
	revocations   revocationObservers

	// compactions contains the running compactions by compact revision. It has
	// its own lock because readers use it too.
	compactionsMu sync.Mutex
	compactions   map[int64]<-chan struct{}
}

// LeaseReader returns the store's lease table for [lease.Load].
func LeaseReader(s *kv.Store) lease.Reader { return leaseReader{s} }

type leaseReader struct{ from scanner }

func (r leaseReader) Scan(prefix []byte, fn func(key, value []byte) error) error {
	return r.from.Scan(tableLease, prefix, fn)
}

type leaseSeeker struct{ store *kv.Store }

func (s leaseSeeker) First(from, to []byte) ([]byte, error) {
	return s.store.First(tableLease, from, to)
}

// New returns a machine for an open store and the leases loaded from it.
func New(c Config) *Machine {
	m := &Machine{
		store:       c.Store,
		leases:      c.Leases,
		tokens:      c.Tokens,
		log:         c.Logger,
		fatal:       c.Fatal,
		maxFormat:   c.MaxFormat,
		changed:     make(chan struct{}, 1),
		compactions: make(map[int64]<-chan struct{}),
	}
	if m.maxFormat == 0 {
		m.maxFormat = Format
	}
	if m.tokens == nil {
		m.tokens = auth.NewTokens(tokenTTL)
	}
	m.clock.start()
	m.cluster.Store(&cluster{format: firstFormat, changed: make(chan struct{})})
	m.rules.Store(&activeRules{Rules: auth.NewRules(), revocations: &Revocations{Version: firstRevocations}})
	if err := m.reload(); err != nil {
		_ = m.failLocked(err) // failLocked calls Fatal; nobody else has the machine yet
	}
	return m
}

// reload reads what the machine keeps in memory, except for the leases.
func (m *Machine) reload() error {
	for _, load := range []func() error{m.reloadCluster, m.reloadRules, m.loadLastWriter, m.loadDigest} {
		if err := load(); err != nil {
			return err
		}
	}
	return nil
}

// Store returns the store, for readers.
func (m *Machine) Store() *kv.Store { return m.store }

// Leases returns the lease table, for readers.
func (m *Machine) Leases() *lease.Table { return m.leases }

// Tokens returns the login tokens.
func (m *Machine) Tokens() *auth.Tokens { return m.tokens }

// Cluster returns the cluster's ID, or zero before the cluster is formed.
func (m *Machine) Cluster() (uint64, error) { return readClusterID(m.store) }

// AppliedIndex returns the index of the newest applied entry.
func (m *Machine) AppliedIndex() uint64 { return m.store.AppliedIndex() }

// ApplySteps rises while entries are being applied, also within a large one.
func (m *Machine) ApplySteps() uint64 { return m.store.BatchSteps() }

// BetweenBatches calls fn while the store has no open batch. Commands wait meanwhile.
func (m *Machine) BetweenBatches(fn func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	fn()
}

// Persist makes everything up to index durable. Some log entries have no
// commands and never reach Apply, so index may be higher than the newest
// applied one; it is then recorded.
func (m *Machine) Persist(index uint64) error {
	if err := m.recordIndex(index); err != nil {
		return err
	}
	if err := m.store.FlushSoon(); err != nil {
		return fmt.Errorf("flush the state at index %d: %w", index, err)
	}
	if durable := m.store.DurableIndex(); durable < index {
		return fmt.Errorf("state: durable at index %d after a flush, want %d", durable, index)
	}
	return nil
}

func (m *Machine) recordIndex(index uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.recordIndexLocked(index)
}

func (m *Machine) recordIndexLocked(index uint64) error {
	if m.failed != nil {
		return m.failed
	}
	if index <= m.store.AppliedIndex() {
		return nil
	}
	b := m.store.NewBatch()
	defer b.Close()
	if err := b.Commit(index); err != nil {
		return m.failLocked(fmt.Errorf("record index %d: %w", index, err))
	}
	return nil
}

// failLocked makes the machine unusable and calls Fatal, once.
func (m *Machine) failLocked(err error) error {
	if m.failed == nil {
		m.failed = err
		m.fatal(err)
	}
	return m.failed
}

// CompactionDone returns a channel that is closed when the compaction at
// revision has deleted the old versions.
func (m *Machine) CompactionDone(revision int64) <-chan struct{} {
	m.compactionsMu.Lock()
	defer m.compactionsMu.Unlock()
	if done, running := m.compactions[revision]; running {
		return done
	}
	done := make(chan struct{})
	close(done)
	return done
}

func (m *Machine) trackCompaction(revision int64, done <-chan struct{}) {
	m.compactionsMu.Lock()
	defer m.compactionsMu.Unlock()
	for rev, earlier := range m.compactions {
		select {
		case <-earlier:
			delete(m.compactions, rev)
		default:
		}
	}
	m.compactions[revision] = done
}
