// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// A sequence is a formation, some incidents and the ending. In their events, x, y and
// z are the machines a, b and c in a random order, and n is a new machine.

// formations create a cluster. Most take an image of the founder while it is alone.
var formations = []string{
	"configure all, start a, start b, start c, formed",
	"configure first, start a, found a, image a, start b, start c, formed",
	"start a, found a, image a, start b, start c, admit b a, admit c a, formed",
	"start a, found a, write a, image a, start b, start c, admit b a, admit c a, formed, configure all",
	"start a, start b, start c, found a, image a, configure all, stop a, stop b, stop c, boot, formed",
	"start a, start b, start c, found a, found x, write x, configure first, stop a, stop b, stop c, boot, check",
	"configure all, start x, start y, reload x, start z, reload y, reload z, formed",
	"start a, start b, start c, found a, image a, invite-reloading b a, invite-reloading c a, settle",
}

var incidents = []string{
	// Reboots
	"kill x, write y, kill y, start x, settle, write x, start y",
	"power-loss, start x, start y, settle, write x, start z",
	// Disk images
	"image x, write y, revert x, start x",
	"image x, image y, write z, power-loss, revert x, revert y, start x, start y, settle, write x, start z",
	"power-loss, revert a, start a, settle, write a, boot, settle, boot",
	"power-loss, revert a, start a, settle, write a, boot, settle, remove a b, start a, settle, start a",
	"remove a b, settle, revert a, start a, settle, write a, write b",
	"renumber, revert a, boot, settle, write a, write b",
	// Lost data
	"lose-raft x, start x",
	"power-loss, lose-raft a, start a, settle, write a, boot, settle, boot",
	"wipe x, start x, settle, write x, remove x y, invite x y",
	"power-loss, wipe x, start x, settle, write x, boot",
	"power-loss, wipe x, wipe y, start x, start y, settle, write x, write y, boot",
	"wipe x, start x, init x, init y, settle, write x, write y",
	"power-loss, wipe x, start x, init x, settle, write x, boot",
	// Second machines
	"clone x n, start n, settle, write n, write x",
	"clone x n, write y, power-loss, start n, start y, settle, write n, boot",
	"power-loss, revert a, clone a n, start a, start n, settle, write a, write n, boot",
	"twin x n, start n, settle, stop x, settle, start x",
	"twin x n, kill x, start n, settle, write n, start x",
	// Removals
	"remove x y, settle, write y, start x, settle, write x",
	"remove a b, settle, start a, settle, write a",
	"kill x, remove x y, write y, start x, settle, start x",
	"remove x y, settle, power-loss, wipe y, wipe z, start x, settle, boot",
	"remove x y, settle, power-loss, wipe y, wipe z, recover-stopped x, start x",
	"remove x y, settle, recover-stopped x, start x, settle, write x",
	"remove x y, settle, wipe x, start x, settle, invite-reloading x y",
	// Recoveries
	"kill y, kill z, recover x, settle, write x, start y, start z, settle, write y",
	"kill x, write y, power-loss, recover-stopped x, start x, settle, write x, boot, settle, write y, boot",
	"kill x, write y, power-loss, recover-stopped x, start y, settle, start x, settle, invite y x, start z, settle, invite z x",
	"power-loss, recover-stopped x, recover-stopped y, boot, settle, write x, write y, invite y x",
	// Backups
	"backup x, write y, restore x, start x, settle, write x, write y",
	"backup x, write y, power-loss, restore-with-ca x, start x, start y, settle, write x, invite y x, start z",
	"backup y, write y, restore-with-ca x, start x, settle, write x, remove x y",
	// Addresses
	"swap x y, start x, start y",
	"power-loss, swap x y, boot",
	"renumber, boot",
}

// interludes follow most incidents.
var interludes = []string{"check, write x", "boot, check, repair, settle, write x"}

// ending starts the machines twice, because a removed member rejoins at its next start.
const ending = "boot, settle, boot, check"

// noise comes between the events of incidents.
var noise = []string{"write x", "write x", "write x", "kill x", "stop x", "start x", "start x", "image x", "reload x", "settle"}

const incidentsPerSequence = 3

// draw returns the sequence of a seed.
func draw(seed uint64) []string {
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(list []string) string { return list[r.IntN(len(list))] }
	events := []string{"on-removal " + pick([]string{"stop", "rejoin"})}
	events = append(events, cast(r, pick(formations)+", write x", "")...)
	for i := range incidentsPerSequence {
		for _, event := range cast(r, pick(incidents), string(rune('d'+i))) {
			if r.IntN(8) == 0 {
				events = append(events, cast(r, pick(noise), "")...)
			}
			if r.IntN(16) != 0 {
				events = append(events, event)
			}
		}
		if r.IntN(4) != 0 { // otherwise the incidents overlap
			events = append(events, cast(r, pick(interludes), "")...)
		}
	}
	return append(events, split(ending)...)
}

// cast replaces x, y, z and n in a list of events.
func cast(r *rand.Rand, list, spare string) []string {
	order := r.Perm(3)
	roles := strings.NewReplacer(" x", " "+founders[order[0]], " y", " "+founders[order[1]], " z", " "+founders[order[2]], " n", " "+spare)
	return split(roles.Replace(list))
}

func split(list string) (events []string) {
	for event := range strings.SplitSeq(list, ",") {
		events = append(events, strings.TrimSpace(event))
	}
	return events
}

func TestDraw_RepeatsItsSeedAndReachesEveryEvent(t *testing.T) {
	drawn := map[string]bool{}
	for seed := range uint64(300) {
		events := draw(seed)
		if again := draw(seed); !slices.Equal(events, again) {
			t.Fatalf("seed %d gives %q, then %q", seed, events, again)
		}
		for _, event := range events {
			if _, err := parse(event); err != nil {
				t.Fatal(fmt.Errorf("seed %d: %w", seed, err))
			}
			drawn[strings.Fields(event)[0]] = true
		}
	}
	for name := range actions {
		if !drawn[name] {
			t.Errorf("no sequence has the event %s", name)
		}
	}
}
