// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"hash/maphash"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// Serializable reads that programs repeat are served from copies of their ranges:
//
//	program ── read ──► readCache ── asked for repeatedly ──► readSession
//	                        │                                     │ one read, then a watch
//	                        └─────── all other reads ─────────────┴──► member
//
// A session is one watch stream to the member. All its copies end with it, so none
// outlives a restart of the member, a change of the user's permissions, or the restore of a
// backup.
//
// A cached read is as new as every earlier response to a program (answered.go).
// It contains every change that the cluster had committed maxStaleness ago. If the
// session cannot prove both within maxProof, the member gets the read.

const (
	// A range is copied when it was read repeatedReads times in repeatInterval. A copy
	// then costs the member little more than one of these reads.
	repeatedReads  = 10
	repeatInterval = 10 * time.Second
	// maxCandidates limits the ranges whose reads are counted.
	maxCandidates = 10_000
	// sessionPause is the time between the end of a session and the next one.
	sessionPause = time.Second
)

type readCache struct {
	proxy *Proxy
	seed  maphash.Seed

	mu       sync.Mutex // guards the fields below
	reads    map[uint64]int
	since    time.Time // of counting reads
	session  *readSession
	nextFrom time.Time // no session begins earlier
}

type rangeKey struct{ key, end string }

func newReadCache(p *Proxy) *readCache {
	return &readCache{proxy: p, seed: maphash.MakeSeed(), reads: map[uint64]int{}}
}

// respond returns the response to a Range request, or nil if the member has to respond.
func (c *readCache) respond(ctx context.Context, request *message) *message {
	// A program with a token has its own permissions, and only the member knows whether
	// there is a leader.
	if hasToken(ctx) || len(metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)) > 0 {
		return nil
	}
	r := new(pb.RangeRequest)
	if request.decode(r) != nil || !servable(r) {
		return nil
	}
	s := c.current()
	if s != nil {
		if response, known := s.respond(ctx, r); known {
			return response
		}
	}
	if key := (rangeKey{string(r.Key), string(r.RangeEnd)}); c.isRepeated(key) {
		c.add(key)
	}
	return nil
}

func (c *readCache) current() *readSession {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.session
}

// isRepeated counts a read, and reports whether the range should be copied. Then
// counting starts again, so that a copy that cannot last costs little.
func (c *readCache) isRepeated(key rangeKey) bool {
	id := maphash.Comparable(c.seed, key) // two ranges with one ID are copied earlier, at worst
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.since) > repeatInterval || len(c.reads) >= maxCandidates {
		clear(c.reads)
		c.since = now
	}
	c.reads[id]++
	if c.reads[id] < repeatedReads {
		return false
	}
	delete(c.reads, id)
	return true
}

// add has the session copy a range. It is called by handlers only.
func (c *readCache) add(key rangeKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.session == nil {
		if time.Now().Before(c.nextFrom) {
			return
		}
		s := newReadSession(c.proxy)
		c.session = s
		c.proxy.group.Go(func() { c.run(s) })
	}
	c.session.add(key)
}

func (c *readCache) run(s *readSession) {
	err := s.run(c.proxy.lifetime)
	c.proxy.log.Debug("cached ranges dropped", "cause", err)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.session, c.nextFrom = nil, time.Now().Add(sessionPause)
}
