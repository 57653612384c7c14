// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPublish_ReplacesOnlyTheMeasuredTables(t *testing.T) {
	dir, old, partial := t.TempDir(), sampleReport(), sampleReport()
	old.Applies = nil
	if err := old.render(dir); err != nil {
		t.Fatal(err)
	}
	partial.Date, partial.Results, partial.Storage, partial.CatchUps, partial.Kubernetes = "2027-03-04", partial.Results[:1], nil, nil, nil
	partial.Floods[0].PutP99 = 77
	if err := partial.save(dir); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := run(t.Context(), []string{"-publish", filepath.Join(dir, "bench.json"), "-out", dir}, io.Discard, io.Discard); err != nil {
			t.Fatal(err)
		}
	}
	dated := func(t table) string {
		t.note += "\n\n" + partial.origin()
		return t.markdown()
	}
	want := strings.Replace(old.markdown(), old.floodTable().markdown(), dated(partial.floodTable()), 1) + dated(partial.applyTable())
	if got, err := os.ReadFile(filepath.Join(dir, "bench.md")); err != nil || string(got) != want {
		t.Errorf("bench.md is (%v):\n%s", err, got)
	}
}

func TestPublish_RefusesAQuickRun(t *testing.T) {
	dir, r := t.TempDir(), sampleReport()
	r.Quick = true
	if err := r.render(dir); err != nil {
		t.Fatal(err)
	}
	if r.publish(dir) == nil {
		t.Error("it was published")
	}
}

func FuzzPublish_ReplaceSection(f *testing.F) {
	f.Add("# Results\n\n## One\n\nold\n\n## Two\n")
	f.Fuzz(func(t *testing.T, page string) {
		one := table{title: "One", head: []string{"a"}}
		before, _, _ := strings.Cut(page, "\n## One\n")
		if got := replaceSection(page, one); !strings.HasPrefix(got, before+one.markdown()) {
			t.Errorf("%q became %q", page, got)
		}
	})
}
