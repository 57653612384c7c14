// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestFleet_KeepsItsWritesAndReportsASecondCluster(t *testing.T) { runSequences(t, 6, draw, run) }

// runSequences runs the sequences that the flags select, or else a few.
func runSequences(t *testing.T, few int, draw func(seed uint64) []string, run func(t *testing.T, seed uint64, events []string)) {
	slots := make(chan struct{}, *atOnce) // t.Parallel allows one per core, but sequences mostly wait
	var running sync.WaitGroup
	for i := range uint64(cmp.Or(*sequences, few)) {
		seed := *firstSeed + i
		events := draw(seed)
		if *script != "" {
			events = split(*script)
		}
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { run(t, seed, events) })
		})
	}
	running.Wait()
}

func run(t *testing.T, seed uint64, events []string) {
	f := newFleet(t)
	defer f.close(seed, events)
	for _, event := range events {
		do, err := parse(event)
		f.must(err)
		f.begin(event)
		if err := do(f); err != nil {
			f.note("%v", err)
		}
		f.checkEmptyMachines()
	}
	f.checkWrites()
	t.Logf("%d events; of %d writes, %d were acknowledged and %d are protected", len(events), f.writes, f.acknowledged, len(f.protected))
}

// founders are the machines that form the first cluster, and the only member names.
var founders = []string{"a", "b", "c"}

// fleet is the machines of one sequence. One goroutine uses it.
type fleet struct {
	t        *testing.T
	dir      string
	network  string // the first three bytes of its addresses
	hosts    int    // number of addresses given out
	machines map[string]*machine

	onRemoval string
	join      []string // hosts; none: the machines have no cluster token either

	writes       int      // number of attempts
	acknowledged int      // of these
	protected    []string // keys that rule 1 applies to
	removed      []string // IDs of the members that an event has tried to remove
	journal      []string // events and their outcomes

	clusters map[string]bool // the IDs that rule 9 allows an empty machine to get

	disks map[string][]directory // those that were read, by a hash of their files
}

// networks counts the fleets, so that each has its own loopback addresses.
var networks atomic.Int32

func newFleet(t *testing.T) *fleet {
	dir, err := os.MkdirTemp("", "cleat-fleet")
	if err != nil {
		t.Fatal(err)
	}
	n := int(networks.Add(1))
	f := &fleet{t: t, dir: dir, machines: map[string]*machine{}, onRemoval: "stop", disks: map[string][]directory{}}
	f.clusters = map[string]bool{}
	f.network = fmt.Sprintf("127.%d.%d", 1+(os.Getpid()+n/256)%254, n%256)
	token := make([]byte, 32)
	_, _ = rand.Read(token) // never fails
	f.must(os.WriteFile(f.path("token"), []byte(base64.StdEncoding.EncodeToString(token)), 0o600))
	for _, label := range founders {
		f.machine(label)
	}
	return f
}

// machine returns a machine, which is new if the label is.
func (f *fleet) machine(label string) *machine {
	if f.machines[label] == nil {
		f.machines[label] = &machine{fleet: f, label: label, name: label, host: f.newHost(), empty: true}
	}
	return f.machines[label]
}

func (f *fleet) newHost() string {
	f.hosts++
	return fmt.Sprint(f.network, ".", f.hosts)
}

// all returns the machines in the order of their labels.
func (f *fleet) all() (machines []*machine) {
	for _, label := range slices.Sorted(maps.Keys(f.machines)) {
		machines = append(machines, f.machines[label])
	}
	return machines
}

func (f *fleet) running() []*machine {
	return slices.DeleteFunc(f.all(), func(m *machine) bool { return !m.runs() })
}

// close kills the machines and checks rules 3 and 4. After a failure it reports what
// has happened, and keeps the files.
func (f *fleet) close(seed uint64, events []string) {
	for _, m := range f.all() {
		m.kill()
		f.checkPanic("machine "+m.label, m.log())
	}
	f.checkRemovals()
	if f.t.Failed() || *sequences == 1 {
		f.t.Logf("events:\n%s", strings.Join(f.journal, "\n"))
	}
	if !f.t.Failed() {
		f.must(os.RemoveAll(f.dir))
		return
	}
	for _, m := range f.all() {
		lines := strings.Split(strings.TrimSpace(m.log()), "\n")
		f.t.Logf("the log of machine %s ends:\n%s", m.label, strings.Join(lines[max(0, len(lines)-8):], "\n"))
	}
	test, _, _ := strings.Cut(f.t.Name(), "_")
	f.t.Logf("the files are in %s; repeat with -run %s -sequences 1 and -seed %d or -events '%s'", f.dir, test, seed, strings.Join(events, ", "))
}

// begin adds an event to the journal.
func (f *fleet) begin(event string) {
	f.journal = append(f.journal, time.Now().Format("15:04:05.000 ")+event)
}

// note adds an outcome to the current event.
func (f *fleet) note(format string, args ...any) {
	f.journal = append(f.journal, "    "+strings.ReplaceAll(strings.TrimSpace(fmt.Sprintf(format, args...)), "\n", "\n    "))
}

// must fails the test for an error of its own.
func (f *fleet) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fleet) path(name string) string { return filepath.Join(f.dir, name) }

func (f *fleet) program(name string) string {
	if *programs != "" {
		return filepath.Join(*programs, name)
	}
	return testprocess.Program(f.t, "bin/"+name)
}

// poll calls try until it succeeds or the limit has passed, and returns its last
// error. Unlike testprocess.Eventually, it does not fail the test.
func poll(limit time.Duration, try func() error) error {
	for deadline := time.Now().Add(limit); ; <-time.After(50 * time.Millisecond) {
		if err := try(); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}
