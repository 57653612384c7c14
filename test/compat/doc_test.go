// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package compat runs the same requests against etcd and cleatd, as child
// processes, and compares every response, or the code and text of every error.
// Values that must differ between two servers are masked: cluster and member IDs,
// the raft term. Any other difference is a bug in cleat, or is listed with its
// reason in the table exceptions.
//
// A test has a scenario: a function that sends requests to one server and records
// the responses. It runs once for etcd and once for each listener of cleatd, each time
// on a new server, so that the revisions are the same. Of the scenarios with the same
// kind of request, one runs at every listener and the others only at the socket,
// unless -every-listener is set, as make long does. In the cluster tests,
// scenarios follow one another on two clusters of three members, at the leader or at
// a follower.
//
// The tests of keys, leases and watches are part of make test, and must need only the
// programs from make build and make peers. The others are part of make ci, and may
// use the tools from make setup. One test runs with
//
//	go test -tags integration ./test/compat -run TestTxnNested
package compat

import "flag"

var everyListener = flag.Bool("every-listener", false, "run every scenario at every listener, also through an agent's proxy")

// The flags of the random tests. A failure prints the seed that repeats it.
var (
	seed = flag.Uint64("seed", 0, "seed of the random operations; 0 takes one from the clock")
	ops  = flag.Int("ops", 20_000, "how many random operations to compare")
)
