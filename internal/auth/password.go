// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"runtime"
	"sync"
	"sync/atomic"

	"golang.org/x/crypto/bcrypt"
)

// MinCost, MaxCost and DefaultCost are bcrypt's. Each step doubles the time of
// a hash.
const (
	MinCost     = 4
	MaxCost     = 31
	DefaultCost = 10
)

// Passwords creates and checks password hashes.
//
// A hash is slow on purpose: it takes about 50 ms of a core. So at most half of
// the cores compute hashes, and other callers wait, up to maxWaiting of them;
// more are refused. A password that was correct is cached as a keyed digest, so
// that many clients of one user cost one hash. The cached digest is valid only
// for the hash that it was checked against. All methods may be called
// concurrently.
type Passwords struct {
	cost  atomic.Int64
	slots chan struct{}
	key   []byte // the key of the cached digests; random for each process

	waiting atomic.Int64 // the number of callers that wait for a slot

	mu       sync.Mutex
	verified map[string]credential // by user; guarded by mu
}

// maxWaiting limits the callers that wait. With one slot the last of them waits
// about 50 s, longer than clients do.
const maxWaiting = 1000

type credential struct{ hash, digest []byte }

// NewPasswords returns Passwords that create hashes with the given cost.
func NewPasswords(cost int) *Passwords {
	p := &Passwords{
		slots:    make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)),
		key:      make([]byte, sha256.Size),
		verified: make(map[string]credential),
	}
	_, _ = rand.Read(p.key) // never fails
	p.SetCost(cost)
	return p
}

// SetCost changes the cost of new hashes.
func (p *Passwords) SetCost(cost int) { p.cost.Store(int64(cost)) }

// Hash returns a new hash of a password. It fails with ErrPasswordTooLong,
// ErrBusy or ctx's error.
func (p *Passwords) Hash(ctx context.Context, password string) ([]byte, error) {
	if err := p.acquire(ctx); err != nil {
		return nil, err
	}
	defer p.release()
	return bcrypt.GenerateFromPassword([]byte(password), int(p.cost.Load()))
}

// Check returns nil if the password matches the user's hash. It fails with
// ErrFailed if it does not, with ErrBusy, or with ctx's error.
func (p *Passwords) Check(ctx context.Context, user string, hash []byte, password string) error {
	digest := p.digest(user, hash, password)
	if p.remembered(user, hash, digest) {
		return nil
	}
	if err := p.acquire(ctx); err != nil {
		return err
	}
	defer p.release()
	if p.remembered(user, hash, digest) { // another client of the user was faster
		return nil
	}
	if bcrypt.CompareHashAndPassword(hash, []byte(password)) != nil {
		return ErrFailed
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.verified[user] = credential{hash, digest}
	return nil
}

func (p *Passwords) remembered(user string, hash, digest []byte) bool {
	p.mu.Lock()
	known, is := p.verified[user]
	p.mu.Unlock()
	return is && bytes.Equal(known.hash, hash) && hmac.Equal(known.digest, digest)
}

func (p *Passwords) digest(user string, hash []byte, password string) []byte {
	h := hmac.New(sha256.New, p.key)
	h.Write(appendText(appendText(nil, []byte(user)), hash))
	h.Write([]byte(password))
	return h.Sum(nil)
}

func (p *Passwords) acquire(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case p.slots <- struct{}{}: // free slot
		return nil
	default:
	}
	defer p.waiting.Add(-1)
	if p.waiting.Add(1) > maxWaiting {
		return ErrBusy
	}
	select {
	case p.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *Passwords) release() { <-p.slots }
