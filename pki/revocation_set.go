// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/big"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// Every handshake checks whether the certificate is revoked, so the revocations are
// in memory:
//
//	ledger, pki/revoked_x509_certs ── FollowRevocations ── set ──┬─ VerifyConnection: refuses new connections
//	state, removed members ── Config.Removed ────────────────────┴─ Revoked: closes existing ones
//
// A listener first registers an accepted connection and then calls Revoked. After
// the set has changed, the goroutine that waits for RevocationsChanged checks the
// registered connections. One of the two therefore sees a connection that is made at
// the same moment.

// revocations is the set of revoked certificates in memory.
type revocations struct {
	set        atomic.Pointer[serialSet] // written by loadRevocations, FollowRevocations and applyCA
	saved      map[string]int64          // from revoked.json when this member started
	rejectedAt atomic.Int64              // when other members last rejected this member's certificate, in Unix ns
}

// serialSet is a set of serial numbers. It never changes.
type serialSet struct {
	all     map[string]int64 // the number's bytes -> Unix time until which it is needed; 0: forever
	changed chan struct{}    // closed when another set replaces this one
}

func (r *revocations) has(serial *big.Int) bool {
	s := r.set.Load()
	if s == nil || len(s.all) == 0 {
		return false
	}
	_, has := s.all[string(serial.Bytes())]
	return has
}

// loadRevocations reads this member's state before any listener opens.
func (a *Authority) loadRevocations() error {
	a.revocations.saved = a.readSavedRevocations()
	a.revocations.set.Store(&serialSet{all: a.revocations.saved, changed: make(chan struct{})})
	return a.readRevocationState()
}

func (a *Authority) readRevocations() error {
	items, err := a.config.Replica.List(stepdb.RevokedBucket, nil)
	if err != nil {
		return fmt.Errorf("read which certificates are revoked: %w", err)
	}
	updated := &serialSet{all: make(map[string]int64, len(items)), changed: make(chan struct{})}
	for _, item := range items {
		serial, ok := new(big.Int).SetString(string(item.Key), 10)
		if !ok {
			return fmt.Errorf("%w: the revocation of %q, which is not a serial number", ErrFormat, item.Key)
		}
		updated.all[string(serial.Bytes())] = revocationEnd(item.Value)
	}
	now := time.Now()
	for serial, until := range a.revocations.saved {
		if _, has := updated.all[serial]; !has && !revocationEnded(until, now) {
			updated.all[serial] = until
		}
	}
	if maps.Equal(a.revocations.set.Load().all, updated.all) {
		return nil
	}
	a.revocations.replace(updated)
	a.saveRevocations(updated)
	return nil
}

// replace installs the next set and wakes those who wait for a change. Swap makes
// sure that each channel is closed once.
func (r *revocations) replace(next *serialSet) {
	close(r.set.Swap(next).changed)
}

// notify wakes those who wait for a change though the set is the same: the trusted
// generations have changed.
func (r *revocations) notify() {
	for {
		last := r.set.Load()
		if r.set.CompareAndSwap(last, &serialSet{all: last.all, changed: make(chan struct{})}) {
			close(last.changed)
			return
		}
	}
}

// revocationEnd returns the Unix time after which a revocation is not needed; 0:
// never.
func revocationEnd(value []byte) int64 {
	if t := stepdb.Expiry(stepdb.RevokedBucket, value); !t.IsZero() {
		return t.Unix()
	}
	return 0
}

// Revoked reports, from memory, whether the connections of an accepted certificate
// must be closed: it was revoked, its member was removed, or it is a client's and
// its CA generation was dropped. (A member's certificate of a dropped generation is
// no reason: the member has a new one, and its older connections may complete their
// requests.)
func (a *Authority) Revoked(leaf *x509.Certificate) bool {
	if a.revocations.has(leaf.SerialNumber) || len(leaf.URIs) == 0 && !a.ca().trusts(leaf) {
		return true
	}
	if a.config.Removed == nil || len(leaf.URIs) == 0 {
		return false
	}
	member, err := memberOf(leaf)
	return err == nil && a.config.Removed(member)
}

// RevocationsChanged returns a channel that is closed when the revoked certificates
// change. Removals of members do not close it.
func (a *Authority) RevocationsChanged() <-chan struct{} { return a.revocations.set.Load().changed }

// renewIfRevoked replaces this member's certificate if it was revoked. The member
// itself may stay: an administrator who wants it gone removes it.
func (a *Authority) renewIfRevoked() {
	if a.revocations.has(a.identity.Load().certificate.Leaf.SerialNumber) {
		a.renewNow()
	}
}

// renewNow makes Run renew at once and without the ledger: other members reject this
// member's certificate, so it may not reach them.
func (a *Authority) renewNow() {
	id := a.identity.Load()
	now := *id
	now.renewAt, now.rejected = time.Now(), true
	if !a.identity.CompareAndSwap(id, &now) {
		return // it was replaced meanwhile
	}
	a.renewalChanged.send()
}

// rejectionInterval limits how often rejections cause a renewal. A removed member
// would renew endlessly otherwise.
const rejectionInterval = time.Minute

// CertificateRejected is called when another member rejects this member's
// certificate. It may have been revoked while this member was away, which this
// member cannot learn without a connection. The certificate is replaced, at most
// once a minute.
func (a *Authority) CertificateRejected() {
	last, now := a.revocations.rejectedAt.Load(), time.Now().UnixNano()
	if (last == 0 || now-last > int64(rejectionInterval)) && a.revocations.rejectedAt.CompareAndSwap(last, now) {
		a.log.Info("other members reject this member's certificate; replacing it")
		a.renewNow()
	}
}

// FollowRevocations keeps the revocations in memory up to date with this member's
// state until ctx ends. It returns at once without Config.Replica. Its error is the
// state's.
func (a *Authority) FollowRevocations(ctx context.Context) error {
	if a.config.Replica == nil {
		return nil
	}
	for {
		revoked, crls := a.config.Replica.Changed(stepdb.RevokedBucket), a.config.Replica.Changed(crlBucket)
		if err := a.readRevocationState(); err != nil {
			return err
		}
		a.renewIfRevoked()
		select {
		case <-ctx.Done():
			return nil
		case <-revoked:
		case <-crls:
		}
	}
}

func (a *Authority) readRevocationState() error {
	if a.config.Replica == nil {
		return nil
	}
	if err := a.readRevocations(); err != nil {
		return err
	}
	return a.readCRLs()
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

func (a *Authority) revocationsPath() string { return filepath.Join(a.config.Dir, revokedFile) }

// readSavedRevocations reads the file. If that fails it logs a warning and returns
// nothing: the state has all revocations once it has caught up.
func (a *Authority) readSavedRevocations() map[string]int64 {
	out := map[string]int64{}
	text, err := os.ReadFile(a.revocationsPath())
	if errors.Is(err, fs.ErrNotExist) {
		return out
	}
	var file savedRevocations
	if err == nil {
		err = json.Unmarshal(text, &file)
	}
	if err == nil && file.Format != revokedFormat {
		err = fmt.Errorf("%w: format %d, this version reads %d", ErrFormat, file.Format, revokedFormat)
	}
	if err != nil {
		a.log.Warn("saved revocations not readable; revoked certificates may be accepted until this member has caught up", "file", a.revocationsPath(), "err", err)
		return out
	}
	for serial, until := range file.Revoked {
		if n, ok := new(big.Int).SetString(serial, 10); ok {
			out[string(n.Bytes())] = until
		}
	}
	return out
}

// saveRevocations writes the file. If that fails it logs a warning, since the state
// has them too.
func (a *Authority) saveRevocations(s *serialSet) {
	file := savedRevocations{revokedFormat, make(map[string]int64, len(s.all))}
	for serial, until := range s.all {
		file.Revoked[new(big.Int).SetBytes([]byte(serial)).String()] = until
	}
	text, err := json.Marshal(file)
	if err == nil {
		err = durable.WriteFile(a.revocationsPath(), text)
	}
	if err != nil {
		a.log.Warn("revocations not saved; after a crash revoked certificates may be accepted until this member has caught up", "err", err)
	}
}

func revocationEnded(until int64, now time.Time) bool { return until != 0 && until < now.Unix() }
