// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A sequence on a site is a formation and some incidents. Each incident begins and ends with
// all members running, the target mounted, and recipients that the operator can decrypt.
// "one|other" is a random choice, and "change" is one of changes.

var changes = []string{"write", "write", "add-user", "delete-user", "revoke", "revoke"}

// backupIncidents suit a cluster of any size.
var backupIncidents = []string{
	// Drills
	"change, drill, change + archived",
	"careless-drill, change + archived, drill",
	"change + archived, careless-drill, shutdown|power-loss, restore x latest, rejoin",
	// Restores
	"change + write + shutdown|power-loss, restore x latest, change, rejoin",
	"change + archived, change + power-loss, wipe x, restore x latest, rejoin",
	"change + mark, revoke + write, archived|shutdown, restore x time|revision, rejoin",
	"write + mark, write + archived, restore x latest, revoke + archived, restore x time|revision, rejoin",
	"write + mark, change + archived, restore x revision, revoke + archived, wipe x, restore x time|revision, rejoin",
	"change + snapshot, revoke + archived, restore x snapshot|snapshot-at, rejoin",
	"snapshot, restore x latest, revoke + write + shutdown, wipe x, restore x snapshot|snapshot-at, rejoin",
	// Outages
	"unmount + revoke + write, shutdown|power-loss, mount + restore x latest, rejoin",
	"unmount + add-user|delete-user + mark, write + mount + archived, restore x time, rejoin",
	"unmount, restore x latest, write + revoke, restore x latest, mount + rejoin",
	// Recoveries
	"change + shutdown|power-loss, recover x, change, rejoin",
	"careless-drill, change + archived, recover x, change + archived, recover x, rejoin",
	"write + mark, recover x, revoke + archived, restore x time|revision, rejoin",
	// Recipients
	"change + recipients second|first, change",
	"mistype x reload, write + archived, drill",
	"mistype x kill + boot, change + archived",
	"recipients wrong + write + archived, recipients first|second, change + archived",
	"change + archived, recipients wrong + write + archived, power-loss + recipients first, restore x latest, rejoin",
}

// clusterIncidents need three members.
var clusterIncidents = []string{
	"lead x + stop x + write + change + shutdown, boot",
	"lead x + change + kill x, change + archived, start x",
	"lead x + stop x + change + shutdown, restore x|y latest, rejoin",
	"kill x, write + change + archived, recover x, write + archived, restore x latest, rejoin",
	"kill x, revoke + archived, restore x latest, rejoin",
	"recipient x wrong + lead x + write + archived, lead y + recipient x first, change + archived",
	"recipient x wrong + lead x + write + archived, kill x, archived, recipient x first + start x",
	"recipient x omitted|none|second + lead x + change, archived, recipient x first",
}

const backupIncidentsPerSequence = 3

var choice = regexp.MustCompile(`[\w-]+(\|[\w-]+)+`)

// drawBackups returns the sequence of a seed.
func drawBackups(seed uint64) []string {
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(list []string) string { return list[r.IntN(len(list))] }
	size, incidents := "one", backupIncidents
	if seed%2 == 0 {
		size, incidents = "three", slices.Concat(backupIncidents, clusterIncidents, clusterIncidents)
	}
	events := []string{"form " + size}
	for range backupIncidentsPerSequence {
		list := choice.ReplaceAllStringFunc(pick(incidents), func(words string) string { return pick(strings.Split(words, "|")) })
		for strings.Contains(list, "change") {
			list = strings.Replace(list, "change", pick(changes), 1)
		}
		if size == "one" {
			list = strings.NewReplacer(" x", " a", ", rejoin", "", " + rejoin", "").Replace(list)
		}
		events = append(events, cast(r, list, "")...)
		if r.IntN(2) == 0 { // otherwise the next incident may begin before the backup
			events = append(events, "archived")
		}
	}
	return events
}

func TestDrawBackups_RepeatsItsSeedAndReachesEveryEvent(t *testing.T) {
	drawn := map[string]bool{}
	for seed := range uint64(300) {
		events := drawBackups(seed)
		if again := drawBackups(seed); !slices.Equal(events, again) {
			t.Fatalf("seed %d gives %q, then %q", seed, events, again)
		}
		for _, event := range events {
			if _, err := parseBackupEvent(event); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			for part := range strings.SplitSeq(event, " + ") {
				drawn[strings.Fields(part)[0]] = true
			}
		}
	}
	for name := range backupActions {
		if !drawn[name] {
			t.Errorf("no sequence has the event %s", name)
		}
	}
}
