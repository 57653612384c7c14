// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math/big"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// Every handshake checks whether the certificate is revoked, so the revocations are
// in memory:
//
//	pki/revoked_x509_certs ── Follow ── Set ──┬─ VerifyConnection: refuses new connections
//	removed members ── pki.Config.Removed ────┴─ Authority.Revoked: closes existing ones
//
// A listener first registers an accepted connection and then calls Revoked. After
// the set has changed, the goroutine that waits for Changed checks the
// registered connections. One of the two therefore sees a connection that is made at
// the same moment. Follow runs a little after the state has changed, so a request that must
// not miss a revocation calls Load.

// Set is this member's copy of the revocations. It is safe for
// concurrent use. The zero Set has no revocations.
type Set struct {
	path    string         // of revoked.json
	replica ledger.Replica // nil: only the file is read
	log     *slog.Logger
	saved   map[string]int64 // from the file when this member started

	written map[string]int64 // what the file has; only OpenSet and Follow use it

	set atomic.Pointer[serialSet]

	loading sync.Mutex            // held by Load, so that an older set never replaces a newer one
	records map[recordKey]*record // of the last Load; under loading
}

// serialSet is a set of serial numbers. It never changes.
type serialSet struct {
	all     map[string]int64 // the number's bytes -> Unix time until which it is needed; 0: forever
	names   map[string]int64 // of those that the ledger has -> Unix time from which the newest is valid
	issuers map[string]bool  // the key IDs of the intermediates that rotations have dropped
	changed chan struct{}    // closed when another set replaces this one
}

// OpenSet reads the file in dir and the replica, which may be nil. It must be called
// before any listener opens.
func OpenSet(dir string, replica ledger.Replica, log *slog.Logger) (*Set, error) {
	s := &Set{path: filepath.Join(dir, revokedFile), replica: replica, log: log}
	s.saved = s.readFile()
	s.written = s.saved
	s.set.Store(&serialSet{all: s.saved, changed: make(chan struct{})})
	return s, s.loadAndSave()
}

// Has reports whether the serial number is revoked.
func (s *Set) Has(serial *big.Int) bool {
	serials := s.set.Load()
	if serials == nil || len(serials.all) == 0 {
		return false
	}
	_, has := serials.all[string(serial.Bytes())]
	return has
}

// HasExpiredOfName reports whether leaf has expired, and a later certificate of its name is revoked.
// An expired certificate cannot be revoked, but its connections may still be open.
func (s *Set) HasExpiredOfName(leaf *x509.Certificate) bool {
	serials := s.set.Load()
	return serials != nil && time.Now().After(leaf.NotAfter) && serials.names[profile.Name(leaf)] >= leaf.NotBefore.Unix()
}

// Load makes the set include all revocations that the replica has now.
func (s *Set) Load() error {
	if s.replica == nil {
		return nil
	}
	s.loading.Lock()
	defer s.loading.Unlock()
	records, err := s.readRecordsLocked()
	if err != nil {
		return err
	}
	updated := &serialSet{all: make(map[string]int64, 2*len(records)), names: map[string]int64{}, changed: make(chan struct{})}
	updated.issuers, err = s.readIssuers()
	if err != nil {
		return err
	}
	for _, r := range records {
		updated.add(r)
	}
	now := time.Now()
	for serial, until := range s.saved {
		if _, has := updated.all[serial]; !has && (until == 0 || until >= now.Unix()) {
			updated.all[serial] = until
		}
	}
	last := s.set.Load()
	if maps.Equal(last.all, updated.all) && maps.Equal(last.names, updated.names) &&
		maps.Equal(last.issuers, updated.issuers) {
		return nil
	}
	close(s.set.Swap(updated).changed) // with Swap each channel is closed once, also beside Notify
	return nil
}

func (s *serialSet) add(r *record) {
	for _, id := range r.ids {
		until, has := s.all[id]
		if !has || until != 0 && (r.until == 0 || r.until > until) {
			s.all[id] = r.until
		}
	}
	if r.parsed {
		s.names[r.name] = max(s.names[r.name], r.notBefore)
	}
}

// Notify wakes those who wait for a change though the set is the same: the trusted
// generations have changed.
func (s *Set) Notify() {
	for {
		last := s.set.Load()
		next := *last
		next.changed = make(chan struct{})
		if s.set.CompareAndSwap(last, &next) {
			close(last.changed)
			return
		}
	}
}

// revocationExpiry returns the Unix time after which a revocation is not needed; 0:
// never.
func revocationExpiry(value []byte) int64 {
	if t := stepdb.Expiry(stepdb.RevokedBucket, value); !t.IsZero() {
		return t.Unix()
	}
	return 0
}

// Changed returns a channel that is closed when the set changes, or by Notify.
func (s *Set) Changed() <-chan struct{} { return s.set.Load().changed }

// Follow keeps the set up to date with the replica until ctx is done, and calls
// updated after each read. Only one goroutine may call it.
func (s *Set) Follow(ctx context.Context, updated func()) error {
	if s.replica == nil {
		return nil
	}
	for {
		revoked, outside := s.replica.Changed(stepdb.RevokedBucket), s.replica.Changed(OutsideBucket)
		issuers := s.replica.Changed(issuersBucket)
		if err := s.loadAndSave(); err != nil {
			return err
		}
		updated()
		select {
		case <-ctx.Done():
			return nil
		case <-revoked:
		case <-outside:
		case <-issuers:
		}
	}
}

// loadAndSave also writes the file, for which requests that call Load do not wait.
func (s *Set) loadAndSave() error {
	if err := s.Load(); err != nil {
		return err
	}
	if current := s.set.Load(); !maps.Equal(current.all, s.written) {
		s.save(current)
		s.written = current.all
	}
	return nil
}

// CRL returns the newest list of the issuer with that KeyID, in DER. The error is
// ErrNoCRL, or the replica's.
func (s *Set) CRL(issuer string) ([]byte, error) {
	if s.replica != nil {
		list, err := s.replica.Get(crlBucket, []byte(issuer))
		if err != nil || list != nil {
			return list, err
		}
	}
	return nil, fmt.Errorf("%w of issuer %s: the leader publishes one when there is a quorum", ErrNoCRL, profile.QuoteName(issuer))
}

// After a crash a member may start with an older state, and it accepts connections
// before it has caught up. Its revocations are therefore in a file as well:
//
//	Dir/revoked.json:  {"format": 1, "revoked": {<serial>: <Unix time until which it is needed, 0: forever>}}
//
// Entries of the file stay valid beside those of the state until they expire, since
// a revocation is final.

const (
	revokedFile   = "revoked.json"
	revokedFormat = 1
)

type savedRevocations struct {
	Format  int              `json:"format"`
	Revoked map[string]int64 `json:"revoked"`
}

// readFile reads the file. If that fails it logs a warning and returns
// nothing: the state has all revocations once it has caught up.
func (s *Set) readFile() map[string]int64 {
	out := map[string]int64{}
	text, err := os.ReadFile(s.path)
	if errors.Is(err, fs.ErrNotExist) {
		return out
	}
	var file savedRevocations
	if err == nil {
		err = json.Unmarshal(text, &file)
	}
	if err == nil && file.Format != revokedFormat {
		err = fmt.Errorf("%w: format %d, this version reads %d", ledger.ErrFormat, file.Format, revokedFormat)
	}
	if err != nil {
		s.log.Warn("saved revocations not readable; revoked certificates may be accepted until this member has caught up", "file", s.path, "err", err)
		return out
	}
	for serial, until := range file.Revoked {
		if n, ok := new(big.Int).SetString(serial, 10); ok {
			out[string(n.Bytes())] = until
		}
	}
	return out
}

// save writes the file. If that fails it logs a warning, since the state
// has them too.
func (s *Set) save(serials *serialSet) {
	file := savedRevocations{revokedFormat, make(map[string]int64, len(serials.all))}
	for serial, until := range serials.all {
		file.Revoked[new(big.Int).SetBytes([]byte(serial)).String()] = until
	}
	if err := durable.WriteFile(s.path, ledger.Encode(file)); err != nil {
		s.log.Warn("revocations not saved; after a crash revoked certificates may be accepted until this member has caught up", "err", err)
	}
}
