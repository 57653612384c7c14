// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// kind is a kind of request, or a short story of several.
type kind struct {
	name   string
	weight int
	run    func(*client)
}

// allKinds has the usual weights. Only a focus or a topic selects a kind without one.
func allKinds() []kind {
	return []kind{
		{"put", 30, (*client).put}, // the first one is in every profile
		{"delete", 8, (*client).delete},
		{"get", 12, (*client).getKey},
		{"range", 20, func(c *client) { _, _ = c.get(c.rangeRequest()) }},
		{"stream", 4, (*client).streamRange},
		{"poll", 6, (*client).poll},
		{"warm", 0, (*client).warmCache},
		{"reread", 3, (*client).reread},
		{"txn", 20, func(c *client) { c.txn(c.txnRequest(0, false, new(writeSet))) }},
		{"read-txn", 8, func(c *client) { c.txn(c.txnRequest(0, true, new(writeSet))) }},
		{"swap", 6, (*client).swap},
		{"repeat", 2, (*client).putAndDelete},
		{"prefix", 4, (*client).deletePrefix},
		{"lifecycle", 0, (*client).lifecycle},
		{"heavy", 1, (*client).heavyTxn},
		{"invalid", 1, (*client).invalid},
		{"compact", 3, (*client).compact},
		{"undercut", 1, (*client).undercut},
		{"grant", 5, (*client).grantLease},
		{"revoke", 2, (*client).revokeLease},
		{"renew", 4, (*client).renewLeases},
		{"session", 1, func(c *client) { c.fork().spawn((*client).session) }},
		{"share", 1, (*client).shareLease},
		{"regrant", 0, (*client).regrant},
		{"abandon", 0, (*client).abandonLease},
		{"lend", 0, (*client).lendLease},
		{"overtake-ttl", 0, (*client).overtakeInspection},
		{"renew-late", 0, func(c *client) { c.fork().spawn((*client).renewLate) }},
		{"replace", 0, (*client).replaceLease},
		{"overtake-txn", 0, (*client).overtakeTxn},
		{"overtake-history", 0, (*client).overtakeHistory},
		{"overtake-get", 0, (*client).overtakeGet},
		{"overtake-renewal", 0, (*client).overtakeRenewal},
		{"overtake-expiry", 0, func(c *client) { c.fork().spawn((*client).overtakeExpiry) }},
		{"ttl", 4, (*client).inspectLease},
		{"leases", 1, func(c *client) { _, _ = c.listLeases() }},
		{"lock", 1, func(c *client) { c.fork().spawn((*client).lock) }},
		{"elect", 1, func(c *client) { c.fork().spawn((*client).elect) }},
		{"watch", 2, func(c *client) { c.fork().spawn((*client).watchBriefly) }},
		{"history", 2, (*client).history},
		{"locate", 1, (*client).locate},
		{"hash", 1, func(c *client) { _ = c.hash(c.someRevision()) }},
		{"snapshot", 0, func(c *client) { c.fork().asRoot().spawn((*client).snapshot) }},
		{"status", 1, func(c *client) { c.status() }},
		{"rules", 2, (*client).changeRules},
		{"users", 1, func(c *client) { _ = c.readRules() }},
		{"login", 1, (*client).login},
		{"password", 1, (*client).changePassword},
	}
}

// profile is what a seed has chosen for a whole run. Leaving kinds out makes the others
// reach states that an even mix never does.
type profile struct {
	kinds     []kind
	keys      [][]byte
	filler    int // keys that are written once, so that ranges are long
	sizes     []int
	leased    int           // percent of puts with a lease
	streams   int           // of watches
	pollers   int           // streams that request progress all the time
	watchPace time.Duration // between the requests of a busy watch stream
	pause     time.Duration // between bursts, on average
	width     int           // the most clients of a burst
	auth      bool
	passwords bool
	alarms    bool
	snapshots bool
	floods    bool
	large     bool // values near the limit of a request

	keepsLease bool
	crowds     bool
	audits     bool // of members that have started or installed a checkpoint
	evicts     bool // keys are read after the record caches have turned over
	freezes    bool // the traffic ends with the alarm CORRUPT
}

func newProfile(r *rand.Rand, auth bool) profile {
	p := profile{
		filler: pick(r, 0, 0, 0, 0, 40, 300, 1200), leased: pick(r, 0, 10, 30, 70), streams: pick(r, 1, 2, 4, 6),
		sizes: pick(r, []int{0, 1, 12}, []int{12, 40}, []int{12, 225, 240, 255, 256}, []int{0, 12, 240, 300, 1500},
			[]int{12, 12, 12, 12, 240, 300, 300, 2000, 5000, 20_000}),
		width: pick(r, 4, 8, 16, 32), auth: auth, passwords: r.IntN(3) > 0, alarms: r.IntN(8) == 0, snapshots: r.IntN(4) == 0,
	}
	p.watchPace = 300 * time.Millisecond
	p.floods, p.large = r.IntN(6) == 0, r.IntN(10) == 0
	p.pause = time.Duration(p.width) * pick[time.Duration](r, 100, 200, 300) * time.Millisecond
	for i, k := range allKinds() {
		if p.auth && (k.name == "rules" || k.name == "login" || k.name == "password") {
			k.weight *= 2
			p.kinds = append(p.kinds, k)
		} else if i == 0 || k.weight > 0 && r.IntN(3) > 0 {
			k.weight *= pick(r, 1, 1, 2, 4)
			p.kinds = append(p.kinds, k)
		}
	}
	// Keys are prefixes and neighbours of each other, and have the bytes at which
	// encodings and bounds go wrong.
	suffixes := []string{"", "\x00", "/", "/a", "\xff", "\x00\x00", "\x01", "\xff\xff", "/" + strings.Repeat("long", 40)}
	for range pick(r, 2, 5, 12, 30, 80) {
		key := string(rune('a'+r.IntN(4))) + pick(r, suffixes...)
		if len(p.keys) > 12 {
			key += fmt.Sprint(r.IntN(10))
		}
		p.keys = append(p.keys, []byte(key))
	}
	return p
}

// shapes change the profile of a run by its focus. Consecutive runs of a focus have
// consecutive rounds.
var shapes = map[string]func(p *profile, r *rand.Rand, round uint64){
	"watches": shapeWatches,
	"clients": shapeForRaces,
	"storage": shapeForStorage,
}

func (p profile) String() string {
	var names []string
	for _, k := range p.kinds {
		names = append(names, k.name)
	}
	return fmt.Sprintf("%d+%d keys, values of %v bytes, auth %t, kinds %s", len(p.keys), p.filler, p.sizes, p.auth, strings.Join(names, " "))
}

func pick[T any](r *rand.Rand, among ...T) T { return among[r.IntN(len(among))] }

func pickKind(r *rand.Rand, kinds []kind) kind {
	total := 0
	for _, k := range kinds {
		total += k.weight
	}
	for i, n := 0, r.IntN(total); ; i++ {
		n -= kinds[i].weight
		if n < 0 {
			return kinds[i]
		}
	}
}
