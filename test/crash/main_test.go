// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package crash kills cleatd processes with SIGKILL under load and checks that
// no acknowledged write is lost.
//
// In the tests of a single member (Kill, FirstStart) each writer has its own
// keys, so that it knows the result of its next operation: the events, versions
// and revision. It records what was acknowledged; operations that were pending
// at the kill have an unknown outcome. After each restart a watch reads the
// whole history again, which is compared with a model:
//
//   - each revision is one acknowledged operation, or one of unknown outcome,
//     applied as a whole;
//   - no acknowledged operation is missing, and no revision is used twice;
//   - every key, its versions and its lease are as in the model, now and at an
//     earlier revision.
//
// The tests of a cluster kill the leader, a joining member, or all members at
// once, during failover, rolling restarts, recovery and rotations. The test of
// repairs corrupts their files, and only restarts processes as systemd does.
//
// Run one test with
//
//	make build && go test -tags integration ./test/crash -v -run Failover -failovers 20
//
// A failure prints the seed for -seed, the logs of the members and their data
// directories, which are kept.
package crash

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"
)

// A failure prints the seed. It repeats the writers' choices and the times
// of the kills, but not the scheduling of the machine.
var (
	seed  = flag.Uint64("seed", 0, "seed of the writers and the kills; 0 takes one from the clock")
	kills = flag.Int("kills", 50, "how often to kill a member under load")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *seed == 0 {
		*seed = uint64(time.Now().UnixNano())
	}
	fmt.Printf("crash: -seed %d\n", *seed)
	os.Exit(m.Run())
}

// newRand returns the source of a test's random choices.
func newRand(t testing.TB) *rand.Rand {
	t.Helper()
	t.Logf("repeat with -seed %d", *seed)
	return rand.New(rand.NewPCG(*seed, uint64(len(t.Name()))))
}

func withTimeout(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}
