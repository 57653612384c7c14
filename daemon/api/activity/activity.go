// SPDX-License-Identifier: Apache-2.0

// Package activity counts what the clients of one member do: their traffic, the prefixes
// that they read and write, their slow requests, and their leases. Package api feeds it,
// and serves its reports to administrators.
//
// Nothing here is replicated or stored. Memory is constant, apart from one small record
// for each lease. Keys are copied and truncated, and values are never looked at. Counting
// for a known client and prefix takes no lock and allocates nothing.
package activity

import (
	"bytes"
	"hash/maphash"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

const (
	// SlowAfter is the duration from which a request is slow. etcd warns at the same threshold.
	SlowAfter = 100 * time.Millisecond

	maxClients   = 4096
	maxSlow      = 128
	maxTextBytes = 256
)

// Client stands for all connections of one user from one host, so that it outlasts them.
// A user counts separately for each issuer, which is the outside CA of its certificate.
type Client struct{ User, Issuer, Address string }

// Proto returns the client as a report has it.
func (c Client) Proto() *admin.Requester {
	return &admin.Requester{User: validName(c.User), Issuer: validName(c.Issuer), Address: c.Address}
}

// Traffic counts requests and bytes, from the member's point of view.
type Traffic struct{ Requests, Received, Sent int64 }

// Tracker has a member's counters. Its methods may be called concurrently.
type Tracker struct {
	Users  Users
	Owners Owners

	seed          maphash.Seed
	clients       table[knownClient]
	writes, reads *prefixes
	slow          [maxSlow]atomic.Pointer[admin.SlowRequest] // a ring of immutable messages
	slowCount     atomic.Uint64
}

type knownClient struct {
	Client
	user *user
}

// New returns a tracker that has counted nothing.
func New(leases Leases) *Tracker {
	return &Tracker{
		Owners: Owners{leases: leases},
		seed:   maphash.MakeSeed(), clients: newTable[knownClient](maxClients), writes: newPrefixes(), reads: newPrefixes(),
	}
}

// Count adds traffic to a client and its user.
func (t *Tracker) Count(c Client, now time.Time, traffic Traffic) {
	hash := maphash.Comparable(t.seed, c)
	if e := t.clients.entry(hash, now, func() knownClient { return knownClient{c, t.Users.named(c.User, now)} }); e != nil {
		e.add(now, traffic)
		e.key.user.total.add(now, traffic)
		return
	}
	u := t.Users.named(c.User, now)
	u.unlisted.add(now, traffic)
	u.total.add(now, traffic)
}

// RecordSlow remembers a slow request in place of the oldest one.
func (t *Tracker) RecordSlow(c Client, start time.Time, took time.Duration, call string, key []byte, result string, sent int64) {
	t.slow[t.slowCount.Add(1)%maxSlow].Store(&admin.SlowRequest{
		Time: timestamppb.New(start), Duration: durationpb.New(took), Client: c.Proto(),
		Call: call, Key: Truncate(key), Result: result, SentBytes: sent,
	})
}

// Report adds the counters to a report, with the given numbers of watchers and connections.
func (t *Tracker) Report(to *admin.MemberActivity, now time.Time, watchers, connections map[Client]int64) {
	rows := map[Client]*admin.ClientActivity{}
	row := func(c Client) *admin.ClientActivity {
		c.User = validName(c.User)
		if rows[c] == nil {
			rows[c] = &admin.ClientActivity{Client: c.Proto()}
			to.Clients = append(to.Clients, rows[c])
		}
		return rows[c]
	}
	for e := range t.clients.all {
		row(e.key.Client).Traffic = e.proto()
	}
	for _, u := range t.Users.all() {
		if u.unlisted.used() {
			row(Client{User: u.name, Address: "other"}).Traffic = u.unlisted.proto()
		}
	}
	for c, n := range watchers {
		row(c).Watchers += n
	}
	for c, n := range connections {
		row(c).Connections += n
	}
	granted, renewed := t.Owners.count(now)
	for c, n := range granted {
		row(c).GrantedLeases += n
	}
	for c, n := range renewed {
		row(c).RenewedLeases += n
	}
	to.Writes, to.Reads = t.writes.report(), t.reads.report()
	for i := range t.slow {
		if r := t.slow[i].Load(); r != nil {
			to.Slow = append(to.Slow, r)
		}
	}
}

// Truncate returns a copy of the part of a key or a value that responses have.
func Truncate(text []byte) []byte { return bytes.Clone(text[:min(len(text), maxTextBytes)]) }

// validName returns a name that protobuf and Prometheus accept.
func validName(name string) string {
	return strings.ToValidUTF8(name[:min(len(name), maxTextBytes)], "?")
}
