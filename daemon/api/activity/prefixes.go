// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"bytes"
	"hash/maphash"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/recipe"
)

const (
	maxDepth         = 3 // as in /registry/pods/NAMESPACE/
	prefixesPerDepth = 512
)

// prefixes counts a key under each of its prefixes, from the shortest to the first for which its
// table has no slot. Each depth has its own table, so that keys such as /jobs/ID/state cannot evict
// /jobs/.
type prefixes struct {
	seed   maphash.Seed
	depths [maxDepth + 1]table[string] // depth 0 has whole keys that are in no directory
	rest   counters
}

func newPrefixes() *prefixes {
	p := &prefixes{seed: maphash.MakeSeed(), rest: counters{since: time.Now()}}
	for i := range p.depths {
		p.depths[i] = newTable[string](prefixesPerDepth)
	}
	return p
}

func (p *prefixes) count(key []byte, now time.Time, t Traffic) {
	key = key[:min(len(key), maxTextBytes)]
	ends, depth := [maxDepth + 1]int{len(key)}, 0
	for at := 1; depth < maxDepth && at < len(key); { // a leading slash closes no directory
		slash := bytes.IndexByte(key[at:], '/')
		if slash < 0 {
			break
		}
		at, depth = at+slash+1, depth+1
		ends[depth] = at
	}
	counted := false
	for d := min(depth, 1); d <= depth && len(key) > 0; d++ {
		prefix := key[:ends[d]]
		e := p.depths[d].entry(maphash.Bytes(p.seed, prefix), now, func() string { return string(prefix) })
		if e == nil {
			break
		}
		e.add(now, t)
		counted = true
	}
	if !counted {
		p.rest.add(now, t)
	}
}

func (p *prefixes) report() (all []*admin.PrefixActivity) {
	for _, t := range p.depths {
		for e := range t.all {
			all = append(all, &admin.PrefixActivity{Prefix: []byte(e.key), Traffic: e.proto()})
		}
	}
	if p.rest.used() {
		all = append(all, &admin.PrefixActivity{Traffic: p.rest.proto()})
	}
	return all
}

// CountKeys adds a request that has succeeded to the prefix of its first key. It ignores
// requests without keys, and transactions.
func (t *Tracker) CountKeys(request any, now time.Time, traffic Traffic) {
	switch r := request.(type) {
	case *pb.RangeRequest:
		t.reads.count(r.Key, now, traffic)
	case *pb.PutRequest:
		t.writes.count(r.Key, now, traffic)
	case *pb.DeleteRangeRequest:
		t.writes.count(r.Key, now, traffic)
	case *admin.ChangesRequest:
		t.reads.count(r.Key, now, traffic)
	case *recipe.LeaderRequest:
		t.reads.count(queueOf(r.Name), now, traffic)
	case *recipe.LockRequest:
		t.writes.count(queueOf(r.Name), now, traffic)
	case *recipe.CampaignRequest:
		t.writes.count(queueOf(r.Name), now, traffic)
	case *recipe.UnlockRequest:
		t.writes.count(r.Key, now, traffic)
	case *recipe.ProclaimRequest:
		t.writes.count(r.Leader.GetKey(), now, traffic)
	case *recipe.ResignRequest:
		t.writes.count(r.Leader.GetKey(), now, traffic)
	}
}

func queueOf(name []byte) []byte { return append(Truncate(name), '/') }

// CountTxn counts the operations of the branch that a transaction has taken. Its reads
// share the bytes of the response equally. A nested transaction counts as succeeded:
// to know better would mean decoding the response.
func (t *Tracker) CountTxn(r *pb.TxnRequest, succeeded bool, now time.Time, sent int64) {
	ops := r.Failure
	if succeeded {
		ops = r.Success
	}
	var reads int64
	for _, op := range ops {
		if op.GetRequestRange() != nil || op.GetRequestTxn() != nil {
			reads++
		}
	}
	for _, op := range ops {
		if get := op.GetRequestRange(); get != nil {
			t.reads.count(get.Key, now, Traffic{1, int64(len(get.Key)), sent / reads})
		} else if put := op.GetRequestPut(); put != nil {
			t.writes.count(put.Key, now, Traffic{1, int64(len(put.Key) + len(put.Value)), 0})
		} else if del := op.GetRequestDeleteRange(); del != nil {
			t.writes.count(del.Key, now, Traffic{1, int64(len(del.Key)), 0})
		} else if nested := op.GetRequestTxn(); nested != nil {
			t.CountTxn(nested, true, now, sent/reads)
		}
	}
}
