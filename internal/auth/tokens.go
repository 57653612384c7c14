// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"container/list"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Tokens contains the simple tokens. Logins are replicated, so all members know
// the tokens, but each member keeps them in its own memory and measures time by
// its own clock. After a restart or a checkpoint a member knows none of the
// earlier tokens; clients then log in again. A token expires when it was not
// used for its TTL.
//
//	token = 26 random letters "." index of the entry that created it
//
// The log contains only a digest of the letters, so that it does not reveal the
// token.
type Tokens struct {
	ttl atomic.Int64 // nanoseconds

	mu       sync.Mutex
	byDigest map[Digest]*token     // guarded by mu
	byUser   map[string]*list.List // tokens by user, the most recently used at the back; guarded by mu
}

// maxTokens limits the tokens of a user. A new one replaces the least recently
// used. Without a limit a user could fill the memory, because logins with a
// cached password are cheap.
const maxTokens = 100_000

// Digest is the digest of a token's random letters.
type Digest [sha256.Size]byte

type token struct {
	digest  Digest
	user    string
	index   uint64
	used    time.Time     // the time of the last use; zero until the clock is next read
	element *list.Element // in the list of its user
}

// NewTokens returns an empty set of tokens with the given lifetime.
func NewTokens(ttl time.Duration) *Tokens {
	t := &Tokens{byDigest: make(map[Digest]*token), byUser: make(map[string]*list.List)}
	t.SetTTL(ttl)
	return t
}

// SetTTL changes the lifetime of all tokens, including existing ones.
func (t *Tokens) SetTTL(ttl time.Duration) { t.ttl.Store(int64(ttl)) }

func (t *Tokens) timeToLive() time.Duration { return time.Duration(t.ttl.Load()) }

// NewToken returns the secret letters of a new token and their digest for the
// log.
func NewToken() (letters string, d Digest) {
	letters = rand.Text()
	return letters, sha256.Sum256([]byte(letters))
}

// TokenText returns the token in the form that the client gets.
func TokenText(letters string, index uint64) string {
	return letters + "." + strconv.FormatUint(index, 10)
}

// ParseToken parses a client's token.
func ParseToken(text string) (d Digest, index uint64, ok bool) {
	letters, number, cut := strings.Cut(text, ".")
	index, err := strconv.ParseUint(number, 10, 64)
	if !cut || err != nil {
		return Digest{}, 0, false
	}
	return sha256.Sum256([]byte(letters)), index, true
}

// Add adds a token. It is called from Apply and must not read the clock, so the
// token's time starts when it is first used or swept.
func (t *Tokens) Add(d Digest, index uint64, user string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	tokens := t.byUser[user]
	if tokens == nil {
		tokens = list.New()
		t.byUser[user] = tokens
	}
	created := &token{digest: d, user: user, index: index}
	created.element = tokens.PushBack(created)
	t.byDigest[d] = created
	if tokens.Len() > maxTokens {
		t.removeLocked(tokens.Front().Value.(*token))
	}
}

func (t *Tokens) removeLocked(old *token) {
	delete(t.byDigest, old.digest)
	tokens := t.byUser[old.user]
	tokens.Remove(old.element)
	if tokens.Len() == 0 {
		delete(t.byUser, old.user)
	}
}

// RemoveUser removes the tokens of a user.
func (t *Tokens) RemoveUser(user string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	tokens := t.byUser[user]
	if tokens == nil {
		return
	}
	for e := tokens.Front(); e != nil; e = e.Next() {
		delete(t.byDigest, e.Value.(*token).digest)
	}
	delete(t.byUser, user)
}

// Clear removes all tokens.
func (t *Tokens) Clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.byDigest)
	clear(t.byUser)
}

// User returns the user of a token and restarts the token's time.
func (t *Tokens) User(d Digest, index uint64) (name string, ok bool) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	known := t.byDigest[d]
	if known == nil || known.index != index || known.expired(now, t.timeToLive()) {
		return "", false
	}
	known.used = now
	t.byUser[known.user].MoveToBack(known.element)
	return known.user, true
}

func (t *token) expired(now time.Time, ttl time.Duration) bool {
	return !t.used.IsZero() && now.Sub(t.used) > ttl
}

// Run removes expired tokens until ctx is done.
func (t *Tokens) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case now := <-time.After(min(max(t.timeToLive()/10, time.Second), 30*time.Second)):
			t.sweep(now)
		}
	}
}

func (t *Tokens) sweep(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, known := range t.byDigest {
		switch {
		case known.used.IsZero():
			known.used = now
		case known.expired(now, t.timeToLive()):
			t.removeLocked(known)
		}
	}
}
