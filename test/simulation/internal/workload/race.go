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
)

// topics has the weights of kinds.
var topics = map[Topic]map[string]int{
	Registers:   {"put": 10, "get": 10, "swap": 3, "delete": 2, "txn": 2, "poll": 1, "lock": 1, "elect": 1, "rules": 2},
	Isolation:   {"put": 4, "read-txn": 12, "compact": 6, "range": 3, "stream": 2, "heavy": 1, "history": 1, "hash": 1, "rules": 1},
	Leases:      {"put": 2, "grant": 4, "renew": 6, "ttl": 8, "revoke": 2, "share": 3, "leases": 1, "rules": 2},
	Permissions: {"put": 4, "rules": 8, "get": 4, "range": 2, "stream": 1, "txn": 2, "renew": 1, "ttl": 1, "login": 3, "password": 3, "users": 2},
}

// Topics returns those that make sense with the profile, the more fruitful ones twice.
func (w *Workload) Topics() []Topic {
	all := []Topic{Registers, Isolation, Isolation, Leases, Leases, Leases}
	if w.profile.auth {
		all = append(all, Permissions, Permissions, Permissions)
	}
	return all
}

// Bursts returns a function that starts a burst on the named target, or on all of them
// if it has no such target. The bursts share a few keys and the topic. One goroutine
// calls the function, between Start and Finish.
func (w *Workload) Bursts(seed uint64, topic Topic) (start func(target string)) {
	c := &client{w: w, ctx: w.traffic, Rand: rand.New(rand.NewPCG(seed, 0xb025)), keys: w.profile.keys}
	c.keys = [][]byte{c.key(), c.key(), c.key()}[:1+c.IntN(3)]
	kinds := allKinds()
	for i, k := range kinds {
		kinds[i].weight = topics[topic][k.name] * pick(c.Rand, 1, 1, 3)
	}
	asRoot := topic != Permissions && c.chance(70)
	return func(name string) {
		at := slices.IndexFunc(w.targets, func(t *target) bool { return t.Name == name })
		pace := pick(c.Rand, 200*time.Microsecond, time.Millisecond, 5*time.Millisecond, 30*time.Millisecond)
		for range 2 + c.IntN(4) {
			f := c.fork()
			if at >= 0 {
				f.on(w.targets[at], pick(c.Rand, w.usersOf(w.targets[at])...))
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
	p.auth, p.passwords, p.large = round%2 == 1, true, round%3 == 0
	p.streams, p.floods, p.keepsLease = 1, false, true
	p.leased, p.filler = pick(r, 10, 30, 70), min(p.filler, 300)
	p.width, p.pause = 8, 4*time.Second
	p.kinds = allKinds()
}
