// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
)

func TestRecord_RefusesSmallDisk(t *testing.T) {
	b := fakeBench(t, "")
	b.objects = 1 << 40
	b.contenders[0].command = nil // It must not start.
	if err := b.hostedRecord(t.Context(), new(report)); err == nil || !strings.Contains(err.Error(), "fewer -objects") {
		t.Errorf("got %v, want a refusal", err)
	}
	if err := checkFree(b.root, 1); err != nil {
		t.Error(err)
	}
}

func TestRecord_RunsTheLoadAndTheSelectedPhases(t *testing.T) {
	s, err := parse([]string{"-record", "-run", "2|join"})
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, task := range (recordRun{session: &session{settings: s}}).tasks(nil) {
		names = append(names, task.name)
	}
	if got, want := strings.Join(names, ", "), "load, updates 2, compaction 2, join"; got != want {
		t.Errorf("phases %q, want %q", got, want)
	}
}
