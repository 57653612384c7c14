// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// event is something that happens to the installation, with the administrator's response.
type event struct {
	name     string
	run      func(*life)
	harmless bool // it restarts no process of cleat, and must raise no alert
}

// kinds has the variants of each kind of event.
var kinds = [][]event{
	{{name: "upgrade/rolling", run: (*life).upgrade}},
	{
		{name: "kill/leader", run: (*life).killLeader},
		{name: "kill/majority", run: (*life).killMajority},
		{name: "kill/all", run: (*life).killAll},
		{name: "kill/follow", run: (*life).killFollow},
	},
	{
		{name: "corruption/tables", run: (*life).corruptTables},
		{name: "corruption/log", run: (*life).corruptLog},
		{name: "corruption/missing-log", run: (*life).deleteLog},
	},
	{{name: "disk/lost", run: (*life).loseDisk}},
	{{name: "machine/replaced", run: (*life).replaceMachine}},
	{
		{name: "new-name/leave", run: (*life).replaceAfterLeave},
		{name: "new-name/switch-off", run: (*life).replaceAfterSwitchOff},
		{name: "new-name/old-first", run: (*life).replaceOldFirst},
	},
	{{name: "reboot/in-turn", run: (*life).rebootInTurn}},
	{{name: "access/changed", run: (*life).changeAccess, harmless: true}},
	{
		{name: "team/quota", run: (*life).reachQuota},
		{name: "team/rate", run: (*life).reachRate},
	},
	{
		{name: "rotation/root", run: func(l *life) { l.rotate("--root") }, harmless: true},
		{name: "rotation/unfinished", run: func(l *life) { l.beginRotation("--root") }, harmless: true},
		{name: "rotation/intermediate", run: func(l *life) { l.rotate("--intermediate") }, harmless: true},
	},
	{{name: "drill/latest", run: (*life).drill, harmless: true}},
	{
		{name: "undo/keys", run: (*life).undoKeys, harmless: true},
		{name: "undo/namespace", run: (*life).undoNamespace, harmless: true},
	},
	{
		{name: "restore/stopped", run: (*life).restoreStopped},
		{name: "restore/earlier", run: (*life).restoreEarlier},
		{name: "restore/disaster", run: (*life).restoreAfterDisaster},
		{name: "restore/snapshot", run: (*life).restoreSnapshot},
	},
	{{name: "recovery/behind", run: (*life).recoverSurvivor}},
	{{name: "take-over/forced", run: (*life).forceTakeOver}},
}

func harmlessKinds() [][]event {
	return slices.DeleteFunc(slices.Clone(kinds), func(kind []event) bool { return !kind[0].harmless })
}

func findEvent(t *testing.T, name string) event {
	all := slices.Concat(kinds...)
	i := slices.IndexFunc(all, func(e event) bool { return e.name == name })
	if i < 0 {
		t.Fatalf("there is no event %q", name)
	}
	return all[i]
}

// deck deals each kind once in a round, in a random order, so that a short life has them all.
// The variants of a kind take turns. Consecutive seeds begin with different ones.
type deck struct {
	rng   *rand.Rand
	kinds [][]event
	turn  uint64
	left  []int // the kinds that this round has yet to deal
}

func newDeck(seed uint64, kinds [][]event) *deck {
	return &deck{rng: rand.New(rand.NewPCG(seed, 1)), kinds: kinds, turn: seed}
}

func (d *deck) draw() event {
	if len(d.left) == 0 {
		d.left = d.rng.Perm(len(d.kinds))
		d.turn++
	}
	kind := d.kinds[d.left[0]]
	d.left = d.left[1:]
	return kind[d.turn%uint64(len(kind))]
}
