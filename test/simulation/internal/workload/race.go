// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Topic names kinds of requests that conflict with each other.
type Topic string

// The topics of [Workload.Bursts].
const (
	Registers   Topic = "registers"
	Isolation   Topic = "isolation"
	Leases      Topic = "leases"
	Permissions Topic = "permissions"
	Expiries    Topic = "expiries"
	Grants      Topic = "grants"
	Compactions Topic = "compactions"
	Inspections Topic = "inspections"
	ColdKeys    Topic = "cold keys"
	Deadlines   Topic = "deadlines"
	Commits     Topic = "commits"
	Origins     Topic = "origins"
	Regrants    Topic = "regrants"
)

// topics has the weights of kinds.
var topics = map[Topic]map[string]int{
	Registers:   {"put": 10, "get": 10, "swap": 3, "delete": 2, "prefix": 2, "txn": 2, "poll": 1, "lock": 1, "elect": 1, "rules": 2},
	Isolation:   {"put": 4, "read-txn": 12, "compact": 6, "range": 3, "stream": 2, "heavy": 1, "history": 1, "hash": 1, "snapshot": 1, "lifecycle": 2, "rules": 1},
	Leases:      {"put": 2, "grant": 4, "renew": 6, "ttl": 8, "revoke": 2, "share": 3, "leases": 1, "rules": 2},
	Permissions: {"put": 4, "rules": 8, "get": 4, "range": 2, "stream": 1, "txn": 2, "renew": 1, "ttl": 1, "login": 3, "password": 3, "users": 2, "lend": 2},
	Expiries:    {"abandon": 1},
	Grants:      {"regrant": 1, "ttl": 2, "leases": 1, "grant": 1},
	Compactions: {"put": 3, "undercut": 2, "read-txn": 3, "history": 1},
	Inspections: {"overtake-ttl": 1},
	ColdKeys:    {"overtake-get": 1},
	Deadlines:   {"overtake-renewal": 1, "overtake-expiry": 1},
	Commits:     {"overtake-txn": 1},
	Regrants:    {"replace": 1},
	Origins:     {"overtake-history": 1, "renew-late": 1},
}

// Topics returns those that make sense with the profile, the more fruitful ones twice.
func (w *Workload) Topics() []Topic {
	all := []Topic{Registers, Isolation, Isolation, Leases, Leases, Leases}
	if w.profile.auth {
		all = append(all, Permissions, Permissions, Permissions)
	}
	return all
}

// Bursts returns a function that starts a burst on the named targets, or on all of them
// without a name. The bursts share a few keys and the topic. One goroutine calls the
// function, between Start and Finish.
func (w *Workload) Bursts(seed uint64, topic Topic) (start func(targets ...string)) {
	c := &client{w: w, ctx: w.traffic, Rand: rand.New(rand.NewPCG(seed, 0xb025)), keys: w.profile.keys}
	c.keys = [][]byte{c.key(), c.key(), c.key()}[:1+c.IntN(3)]
	kinds := allKinds()
	for i, k := range kinds {
		kinds[i].weight = topics[topic][k.name] * pick(c.Rand, 1, 1, 3)
	}
	asRoot := topic != Permissions && c.chance(70)
	return func(names ...string) {
		named := slices.DeleteFunc(slices.Clone(w.targets), func(t *target) bool { return !slices.Contains(names, t.Name) })
		pace := pick(c.Rand, 200*time.Microsecond, time.Millisecond, 5*time.Millisecond, 30*time.Millisecond)
		for range 2 + c.IntN(4) {
			f := c.fork()
			if len(named) > 0 {
				t := pick(c.Rand, named...)
				f.on(t, pick(c.Rand, w.usersOf(t)...))
			}
			if asRoot {
				f.on(f.target, root)
			}
			f.spawn(func(f *client) {
				for n := 1 + f.IntN(3); n > 0 && !f.failed && f.sleep(f.upTo(pace)); n-- {
					pickKind(f.Rand, kinds).run(f)
				}
			})
		}
	}
}

// shapeForRaces leaves most requests to [Workload.Bursts].
func shapeForRaces(p *profile, r *rand.Rand, round uint64) {
	p.passwords, p.large = true, round%3 == 0
	p.streams, p.floods, p.keepsLease = 1, false, true
	p.audits, p.evicts, p.freezes = true, true, r.IntN(3) > 0
	p.leased, p.filler = pick(r, 10, 30, 70), min(p.filler, 300)
	p.width, p.pause = 8, 4*time.Second
	p.kinds = allKinds()
}
