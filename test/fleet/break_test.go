// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/witness"
)

func TestBreaks_RepeatNoRevisionAndEndTheFirstSite(t *testing.T) {
	runSequences(t, 2, drawBreaks, runBreaks)
}

func runBreaks(t *testing.T, seed uint64, events []string) {
	s := newService(t)
	defer s.close(seed, events)
	defer s.stopClients()
	for _, event := range events {
		do, known := breakActions[event]
		if !known {
			t.Fatalf("%q is not an event", event)
		}
		s.begin(event)
		do(s)
		s.await("rule 6: the watcher has what the cluster has", s.watcher.Check)
	}
	t.Logf("%d events on %d machines", len(events), s.created)
}

// breaks has the variants of each kind of break. Each begins and ends with one cluster that serves,
// and without a second site. "one|other" is a random choice.
var breaks = [][]string{
	{ // The restore of a chain
		"mark, turn, restore-chain|restore-chain-elsewhere",
		"mark, turn, restore-chain, turn, restore-chain-elsewhere|restore-snapshot-elsewhere",
		"mark, follow, turn, hand-over, turn, restore-chain-elsewhere",
	},
	{ // The restore of a snapshot
		"mark, turn, restore-snapshot|restore-snapshot-elsewhere",
		"mark, turn, restore-snapshot-elsewhere, turn, restore-snapshot-elsewhere",
		"mark, follow, turn, unfollow, force, turn, restore-snapshot-elsewhere",
	},
	{ // A recovery
		"grow, lag, turn, recover|recover-stopped",
		"mark, grow, lag, turn, recover|recover-stopped, turn, restore-snapshot-elsewhere",
		"grow, follow, turn, followed, recover|recover-stopped, followed, turn, followed, hand-over",
	},
	{ // A forced take-over
		"follow, turn, unfollow, turn, force",
		"mark, follow, turn, followed, restore-chain|restore-snapshot, refused, turn, force",
		"grow, follow, lag, turn, followed, recover|recover-stopped, refused, turn, force",
	},
	{ // A planned take-over
		"follow, unfollow, turn, hand-over",
		"grow, follow, turn, lag, hand-over",
		"follow, turn, hand-over, turn, follow, hand-over",
	},
}

// drawBreaks returns the sequence of a seed, which has each kind of break.
func drawBreaks(seed uint64) []string {
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(list []string) string { return list[r.IntN(len(list))] }
	choose := func(words string) string { return pick(strings.Split(words, "|")) }
	events := []string{"form", "turn"}
	for _, kind := range r.Perm(len(breaks)) {
		events = append(events, split(choice.ReplaceAllStringFunc(pick(breaks[kind]), choose)+", turn")...)
	}
	return events
}

func TestDrawBreaks_RepeatsItsSeedAndReachesEveryEvent(t *testing.T) {
	drawn := map[string]bool{}
	for seed := range uint64(300) {
		events := drawBreaks(seed)
		if again := drawBreaks(seed); !slices.Equal(events, again) {
			t.Fatalf("seed %d gives %q, then %q", seed, events, again)
		}
		for _, event := range events {
			if breakActions[event] == nil {
				t.Fatalf("seed %d: %q is not an event", seed, event)
			}
			drawn[event] = true
		}
	}
	for name := range breakActions {
		if !drawn[name] {
			t.Errorf("no sequence has the event %s", name)
		}
	}
}

// service is a fleet in which one cluster after another serves the same watcher and lock holder.
// One goroutine uses it.
type service struct {
	*fleet
	created int        // number of machines
	members []*machine // of the cluster that serves; the last one may be down
	second  *machine   // the second site, or nil
	follow  *testprocess.Process
	backup  backup

	client   *clientv3.Client
	watcher  *witness.Watcher
	holder   *witness.Holder
	cancel   context.CancelFunc // stops the watcher
	watching sync.WaitGroup
}

// backup is a moment to which a restore can go back in two ways.
type backup struct {
	snapshot, chain string
	revision        int64
}

func newService(t *testing.T) *service {
	s := &service{fleet: newFleet(t)}
	clear(s.machines) // newMachine names them
	retry := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1, MaxDelay: 100 * time.Millisecond}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"unix://" + s.path("none.sock")}, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: patience}),
		},
	})
	s.must(err)
	ctx, cancel := context.WithCancel(t.Context())
	s.client, s.cancel = client, cancel
	s.watcher, s.holder = witness.NewWatcher(client, "app/"), witness.NewHolder(client, "app/")
	s.watching.Go(func() { s.watcher.Run(ctx) })
	return s
}

func (s *service) stopClients() {
	s.cancel()
	s.watching.Wait()
	_ = s.client.Close() // it reports its own cancellation
	s.unfollow()
}

// newMachine returns an empty machine with a backup target of its own, which has nothing of any
// earlier cluster.
func (s *service) newMachine() *machine {
	s.created++
	m := s.machine(fmt.Sprint("m", s.created))
	m.electionTimeout = "1s" // every event needs a leader, also on a starved machine
	m.settings = fmt.Sprintf("continuous-backup-to = %q\ncontinuous-backup-every = \"1s\"\n", m.path(".backups")) +
		"backup-recipients = [\"none\"]\n"
	return m
}

// serveBy points the clients to these machines.
func (s *service) serveBy(members ...*machine) {
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, "unix://"+m.path(".sock"))
	}
	s.members = members
	s.client.SetEndpoints(endpoints...)
}

// await repeats a step until it succeeds, and fails the test at once if it finds a broken rule.
func (s *service) await(what string, step func(context.Context) error) {
	s.t.Helper()
	testprocess.Eventually(s.t, what, func() error {
		ctx, cancel := context.WithTimeout(s.t.Context(), 3*patience)
		defer cancel()
		err := step(ctx)
		if witness.IsViolation(err) {
			s.t.Fatalf("%s: %v", what, err)
		}
		return err
	})
}

func (s *service) eventually(what string, try func() error) {
	s.t.Helper()
	testprocess.Eventually(s.t, what, try)
}
