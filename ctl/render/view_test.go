// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// hosts returns a store with 300 keys, which all change after the first read.
func hosts() *memory {
	all := func(value string) (pairs []string) {
		for i := range 300 {
			pairs = append(pairs, fmt.Sprintf("/hosts/%d/ip", i), value)
		}
		return pairs
	}
	m := newMemory(all("x")...)
	m.between = func() {
		m.between = nil
		m.put(all("changed")...)
	}
	return m
}

func TestView_ReadsFewTimesAndOnlyWhatIsNeeded(t *testing.T) {
	const loop, ip = `{{range seq 0 299}}`, `(printf "/hosts/%d/ip" .)`
	for name, c := range map[string]struct {
		template                 string
		want                     int // times x
		reads, returned, watched int // at most
	}{
		"keys of a listed folder": {`{{range lsdir "/hosts"}}{{getv (printf "/hosts/%s/ip" .)}}{{end}}`, 300, 1, 300, 1},
		"folders of a folder":     {`{{range lsdir "/hosts"}}{{range getvs (printf "/hosts/%s/*" .)}}{{.}}{{end}}{{end}}`, 300, 1, 300, 1},
		"computed keys":           {loop + `{{getv ` + ip + `}}{{end}}`, 300, 20, 300, 300},
		"missing keys":            {loop + `{{getv (printf "/none/%d" .) "x"}}{{end}}`, 300, 20, 0, 300},
		"two keys of a folder":    {`{{getv "/hosts/1/ip"}}{{getv "/hosts/2/ip"}}`, 2, 2, 2, 2},
		"a wrong guess of a key":  {loop + `{{if eq (getv ` + ip + `) "x"}}x{{else}}{{getv "/secret"}}{{end}}{{end}}`, 300, 310, 1200, 300},
		"a wrong guess of a list": {loop + `{{if eq (getv ` + ip + `) "x"}}x{{else}}{{ls "/hosts"}}{{end}}{{end}}`, 300, 300, 300, 300},
		"an endless guess": {
			`{{define "from"}}{{if exists ` + ip + `}}x{{template "from" add . 1}}{{end}}{{end}}{{template "from" 0}}`, 300, 40, 300, 301,
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := hosts()
			store.denied = "/secret"
			parsed, err := ParseTemplate("t", c.template)
			if err != nil {
				t.Fatal(err)
			}
			v := newView(store, time.Minute)
			got, err := parsed.execute(t.Context(), v)
			if err != nil || string(got) != strings.Repeat("x", c.want) {
				t.Fatalf("got %q, %v", got, err)
			}
			if store.reads > c.reads || store.returned > c.returned || len(v.ranges) != c.watched {
				t.Errorf("%d reads of %d keys, and %d watches", store.reads, store.returned, len(v.ranges))
			}
		})
	}
}

func TestView_PartOfAPrefixEqualsItsOwnRead(t *testing.T) {
	keys := []string{"\x00", "\x00a", "a", "a\x00", "a/", "a/b", "a\xff", "a\xff\xff", "b", "\xff", "\xffa"}
	store, ranges := newMemory(), []keyRange{withPrefix(""), withPrefix("ab"), {key: "ab"}}
	for _, key := range keys {
		store.put(key, "v")
		ranges = append(ranges, keyRange{key: key}, withPrefix(key))
	}
	for _, first := range ranges {
		for _, second := range ranges {
			v := newView(store, time.Minute)
			if _, err := v.read(t.Context(), first); err != nil {
				t.Fatal(err)
			}
			got, err := v.read(t.Context(), second)
			want, _ := newView(store, time.Minute).read(t.Context(), second)
			if err != nil || !slices.Equal(got, want) {
				t.Errorf("%#v after %#v: got %q, %v; want %q", second, first, got, err, want)
			}
		}
	}
}

// A placeholder can make a cycle of a chain of keys that ends in the store.
func TestView_RehearsalEndsInACycleOfPlaceholders(t *testing.T) {
	const links = 2 * firstRehearsal
	store := newMemory()
	for i := range links {
		store.put(fmt.Sprintf("/next/n%d", i), fmt.Sprintf("n%d", i+1))
	}
	parsed, err := ParseTemplate("t", `{{define "from"}}{{$_ := lookupIP "host"}}`+
		`{{with getv (printf "/next/%s" .) ""}}x{{template "from" .}}{{end}}{{end}}{{template "from" "n0"}}`)
	if err != nil {
		t.Fatal(err)
	}
	v, steps := newView(store, time.Minute), new(countingResolver)
	v.resolver = steps
	got, err := parsed.execute(t.Context(), v)
	if err != nil || string(got) != strings.Repeat("x", links) {
		t.Fatalf("got %q, %v", got, err)
	}
	if steps.lookups > 4*guessesPerRead*links {
		t.Errorf("%d steps for %d keys", steps.lookups, links)
	}
}

type countingResolver struct {
	resolver
	lookups int
}

func (r *countingResolver) LookupHost(context.Context, string) ([]string, error) {
	r.lookups++
	return nil, nil
}
