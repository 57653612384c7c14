// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package faults injects faults into a cluster while clients use it, and checks
// afterwards that every response to a client was right.
//
// The members are real processes, each with its own network namespace, disk and
// wall clock. Nemeses kill and pause them, cut the network between them and drop
// packets, shift their clocks, fill their disks and replace machines. Clients use
// the members' sockets, which no network fault affects.
//
// Package history has the clients and the check of their responses. Three programs
// that each break a rule show that the check detects it.
//
// Run it as root, with a schedule of its own or one that failed:
//
//	make build faulty && go test -tags integration ./test/faults -v -for 1m -only 'kill,full disk' -seed 7
//
// A failure prints the seed, the broken rules with the requests and the nearby
// history, and keeps the data directories. Without root the tests are skipped.
package faults

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// The seed repeats the schedule of the faults and the clients' choices, not
// what the machine does between them.
var (
	seed         = flag.Uint64("seed", 0, "seed of the faults and the clients; 0 takes one from the clock")
	duration     = flag.Duration("for", 2*time.Minute, "how long to inject faults")
	nemesisNames = flag.String("only", "", "inject only these kinds of fault: names separated by commas")
	clusterSize  = flag.Int("members", 3, "number of members in the cluster")
)

// timeout is how long a step may take. It is generous because test machines are
// loaded.
const timeout = 60 * time.Second

func TestMain(m *testing.M) {
	flag.Parse()
	if *seed == 0 {
		*seed = uint64(time.Now().UnixNano())
	}
	fmt.Printf("faults: -seed %d\n", *seed)
	os.Exit(m.Run())
}

// newRand returns a source of random choices. Each user has its own, so that
// none depends on what another has drawn.
func newRand(user uint64) *rand.Rand { return rand.New(rand.NewPCG(*seed, user)) }

// needRoot skips the test without root, and fails it if a program is missing.
func needRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root may make network namespaces: run the tests as root, too")
	}
	for _, program := range []string{"ip", "nft"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatalf("%v: run make setup", err)
		}
	}
}

// program returns the path of a built program in the checkout.
func program(t testing.TB, path ...string) string {
	t.Helper()
	abs, err := filepath.Abs(filepath.Join(append([]string{"..", ".."}, path...)...))
	if err == nil {
		_, err = os.Stat(abs)
	}
	if err != nil {
		t.Fatalf("%v: run make build faulty", err)
	}
	return abs
}
