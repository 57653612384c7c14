// SPDX-License-Identifier: Apache-2.0

// Package clusterkey manages the key that seals the CA's private keys.
//
//	Key, Ring   seal and unseal; they never change
//	Store       this member's keys, in memory and on disk
//	Keeper      lock, export, rotation, and the exchange between members
//
// The invariant: a key is durable in the Store before the ledger names it or has
// anything sealed with it, and the ledger never has a cluster key.
//
// Package pki opens the CA with the Store's keys, and exports the Keeper's operations
// and their types under the same names.
package clusterkey

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// The errors that package pki exports and documents.
var (
	ErrClusterKey         = errors.New("pki: the cluster key is missing or is not this cluster's")
	ErrLocked             = errors.New("pki: the CA is locked at this member, which cannot issue certificates")
	ErrLastClusterKey     = errors.New("pki: the cluster key is not removed")
	ErrClusterKeyRotation = errors.New("pki: the cluster key is not rotated")
	ErrSealed             = errors.New("pki: a sealed key is corrupt")
)

// CA is this member's copy of the CA, whose private keys the cluster key seals.
type CA interface {
	// Current returns the record in use, and why the CA is locked, if it is.
	Current() (_ Record, locked error)
	// Decode parses a record in the ledger.
	Decode(raw []byte) (Record, error)
	// Refresh applies the cluster's current record, read with a linearizable read.
	Refresh(ctx context.Context) error
	// Reopen opens the record in use again, after the Store has changed.
	Reopen() error
}

// Record is what this package needs to know of a CA record.
type Record struct {
	Version uint64
	KeyID   string           // of the cluster key that sealed it
	Open    func(Ring) error // reports whether the keys open it
}

// Config configures a Keeper.
type Config struct {
	Store   *Store
	CA      CA
	Ledger  ledger.Ledger
	Replica ledger.Replica // nil: changes of the ledger are not followed

	MemberID uint64
	Members  func() []uint64 // voters and learners
	// Admitted returns the machines that have received the keys and may still join the
	// given members.
	Admitted func(ctx context.Context, members []uint64) ([]uint64, error)
	// Fetch asks the other members for a key. Nil: none can be asked.
	Fetch func(context.Context, ClusterKeyRequest) ([]byte, error)

	Audit  *audit.Log
	Logger *slog.Logger
}

// Keeper locks, exports and rotates the keys in a Store, and exchanges them with the
// other members. It is safe for concurrent use.
type Keeper struct {
	config Config

	syncPending chan struct{} // signals Run to compare the store with the ledger
	rotationMu  sync.Mutex    // held while the store may have a key that the ledger does not name yet
}

// NewKeeper returns a Keeper. The caller calls Run.
func NewKeeper(c Config) *Keeper { return &Keeper{config: c, syncPending: make(chan struct{}, 1)} }

// Key returns the key that seals the CA now. The error says why there is
// none.
func (k *Keeper) Key() (Key, error) {
	if err := k.locked(); err != nil {
		return Key{}, err
	}
	key, has := k.config.Store.Ring().ByID(k.currentID())
	if !has {
		return key, fmt.Errorf("%w: it was locked just now", ErrLocked)
	}
	return key, nil
}

// currentID returns the ID of the key that seals this member's copy of the CA.
func (k *Keeper) currentID() string {
	record, _ := k.config.CA.Current() // a locked CA has a record too
	return record.KeyID
}

func (k *Keeper) locked() error {
	_, locked := k.config.CA.Current()
	return locked
}
