// SPDX-License-Identifier: Apache-2.0

package released

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// list has items and what is promised of each; "" promises that the item exists.
type list map[string]string

// check compares the present items with the released ones in testdata/NAME.txt.
// With -add it first adds the new ones to the file.
func check(t *testing.T, name string, present list) {
	t.Helper()
	path := filepath.Join("testdata", name+".txt")
	released, err := readList(path)
	if err != nil && !(*add && errors.Is(err, fs.ErrNotExist)) {
		t.Fatal(err)
	}
	if *add {
		released = released.with(present)
		if err := os.WriteFile(path, []byte(released.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, problem := range released.missingFrom(present) {
		t.Errorf("%s: the manual has shown it; to break it, edit %s and add an upgrade step to the changelog",
			problem, path)
	}
}

func readList(path string) (list, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	items := list{}
	for line := range strings.Lines(string(text)) {
		item, promise, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " = ")
		items[item] = promise
	}
	return items, nil
}

// String is the list as it is in its file.
func (l list) String() string {
	var text strings.Builder
	for _, item := range slices.Sorted(maps.Keys(l)) {
		text.WriteString(item)
		if l[item] != "" {
			text.WriteString(" = " + l[item])
		}
		text.WriteString("\n")
	}
	return text.String()
}

// with returns the list with the items that only others has.
func (l list) with(others list) list {
	all := maps.Clone(others)
	if all == nil {
		all = list{}
	}
	maps.Copy(all, l)
	return all
}

// missingFrom names each item that is not in present, or differs there.
func (l list) missingFrom(present list) (problems []string) {
	for _, item := range slices.Sorted(maps.Keys(l)) {
		now, there := present[item]
		switch {
		case !there:
			problems = append(problems, fmt.Sprintf("%q is missing", item))
		case now == "stringslice" && l[item] == `string ""`: // a flag may become repeatable
		case now != l[item]:
			problems = append(problems, fmt.Sprintf("%q was %q and is now %q", item, l[item], now))
		}
	}
	return problems
}

func TestList_OnlyGrows(t *testing.T) {
	released := list{"get --limit": "int64 0", "get --rev": "int64 0", "put": ""}
	present := list{"get --limit": "int64 5", "put": "", "del": ""}
	grown := released.with(present)
	if want := "del\nget --limit = int64 0\nget --rev = int64 0\nput\n"; grown.String() != want {
		t.Errorf("the list became\n%swant\n%s", grown, want)
	}
	want := []string{`"get --limit" was "int64 0" and is now "int64 5"`, `"get --rev" is missing`}
	if got := grown.missingFrom(present); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	path := filepath.Join(t.TempDir(), "list.txt")
	if err := os.WriteFile(path, []byte(grown.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	if read, err := readList(path); err != nil || !maps.Equal(read, grown) {
		t.Errorf("read as %v, %v", read, err)
	}
}
