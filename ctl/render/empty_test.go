// SPDX-License-Identifier: Apache-2.0

package render

import (
	"slices"
	"strings"
	"testing"
)

func TestNotes_SayWhyAListIsEmpty(t *testing.T) {
	for call, want := range map[string]string{
		`gets "/web/up"`:    `has no *: use "/web/up/*" for the keys directly below it, or prefix "/web/up/"`,
		`getvs "/web/up/"`:  `has no *: use "/web/up/*"`,
		`gets "/we"`:        `has no *: use prefix "/we"`,
		`gets "/web/*"`:     `* does not match a slash`,
		`gets "/web/up/*x"`: `although some begin with "/web/up/"`,
		`gets "web/up/*"`:   `none begins with "web/up/"`,
		`prefix "/web/*"`:   `no key begins with "/web/*": only gets and getvs take a pattern`,
		`ls "/none"`:        `no key is below "/none"`,
		`lsdir "/none"`:     `no key is below "/none"`,
		`lsdir "/web/up"`:   `use ls instead`,
		`gets "/web/up/*"`:  "",
		`gets "/web/up/a"`:  "",
		`ls "/web/up/a"`:    "",
		`lsdir "/web"`:      "",
	} {
		f := newFixture(t, "/web/up/a", "1")
		var notes []string
		f.Noted = func(text string) { notes = append(notes, text) }
		_, err := f.Text(t.Context(), f.file(t, "f", "{{range "+call+"}}{{end}}", "", "").Template)
		got := strings.Join(notes, "\n")
		if err != nil || len(notes) > 1 || !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, %v, want %q", call, notes, err, want)
		}
	}
}

func TestNotes_AreNotRepeatedWhileAListStaysEmpty(t *testing.T) {
	f := newFixture(t)
	var notes []string
	f.Noted = func(text string) { notes = append(notes, text) }
	s := services([]File{f.file(t, "f", `{{len (ls "/a")}} {{len (ls "/a")}}`, "", "")})[0]
	var counts []int
	for _, change := range []func(){
		func() {},
		func() { f.store.fail(errAway) },
		func() { f.store.fail(nil) },
		func() { f.store.put("/a/b", "1") },
		func() { f.store.put("/a/b", "") },
	} {
		change()
		f.render(t.Context(), s)
		counts = append(counts, len(notes))
	}
	if !slices.Equal(counts, []int{1, 1, 1, 1, 2}) {
		t.Errorf("the number of notes grew as %v: %q", counts, notes)
	}
}
