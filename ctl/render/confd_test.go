// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestConfd_FunctionsGiveItsResults(t *testing.T) {
	store := newMemory("/a/", "marker", "/a/long", "1", "/a/x", "3", "/a/yy", "2", "/b", "leaf", "/b/c", "1", "/n", "3\n")
	store.history[2]["/empty"] = ""
	wantResults(t, store, map[string]string{
		`{{getvs "/a/*"}} {{ls "/a/x"}} {{ls "/b"}} {{ls "/b/"}} {{lsdir "/b"}}`:          "[1 2 3] [x] [b c] [c] []",
		`{{keyOrDefault "/empty" "d"}}|{{getv "/empty" "d"}}|{{keyOrDefault "/b" "d"}}`:   "d||leaf",
		`{{add 1 2}} {{sub 1 2}} {{mul 2 3}} {{div -7 2}} {{mod -7 2}} {{parseBool "T"}}`: "3 -1 6 -3 -1 true",
		`{{seq 1 (atoi (getv "/n"))}} {{seq 2 1}} {{jsonArray "[1,2]"}}`:                  "[1 2 3] [] [1 2]",
		`{{reverse (ls "/a")}} {{sortByLength (split "bb,c,a" ",")}}`:                     "[yy x long] [c a bb]",
		`{{range reverse (sortKVByLength (gets "/a/*"))}}{{.Value}}{{end}}`:               "123",
		`{{len (sortKVByLength (prefix "/a/"))}} {{(index (prefix "/a/") 1).Key}}`:        "4 /a/long",
		`{{fileExists "confd.go"}} {{fileExists "none"}}`:                                 "true false",
	})
	wantErrors(t, store, map[string]string{
		`{{div 1 0}}`: "division by zero", `{{mod 1 0}}`: "division by zero",
		`{{seq -9000000000000000000 9000000000000000000}}`: "at most",
		`{{reverse (gets "/a/*")}}`:                        "confd leaves anything else unchanged",
		`{{json "{}}"}}`:                                   "is not JSON",
		`{{range jsonArray "3"}}{{end}}`:                   "is not a JSON array",
		`{{datetime}}`:                                     "each rendering would change the file",
		`{{cgetv "/b"}}`:                                   "values are not decrypted",
	})
}

// A role with the prefix /a/ may not read the key /a.
func TestConfd_ListNeedsOnlyThePrefix(t *testing.T) {
	store := newMemory("/a/x", "1")
	store.denied = "/a"
	parsed, err := ParseTemplate("t", `{{ls "/a"}}`)
	if err != nil {
		t.Fatal(err)
	}
	v := newView(store, time.Minute)
	if got, err := parsed.execute(t.Context(), v); err != nil || string(got) != "[x]" || len(v.ranges) != 1 {
		t.Errorf("%s, %v; watches %v", got, err, v.ranges)
	}
}

// zone resolves the name web. It has no name none, and fails for all others.
type zone struct{}

func (zone) LookupHost(_ context.Context, host string) ([]string, error) {
	if host != "web" {
		return nil, &net.DNSError{Err: "failed", Name: host, IsNotFound: host == "none"}
	}
	return []string{"::1", "10.0.0.2", "10.0.0.1"}, nil
}

func (zone) LookupSRV(context.Context, string, string, string) (string, []*net.SRV, error) {
	return "", []*net.SRV{{Target: "b.", Port: 1}, {Target: "a.", Port: 2}}, nil
}

func TestConfd_LookupsAreSorted(t *testing.T) {
	for text, want := range map[string]string{
		`{{lookupIP "web"}}{{lookupIPV4 "web"}}{{lookupIPV6 "web"}}{{lookupIP "none"}}`: "[10.0.0.1 10.0.0.2 ::1][10.0.0.1 10.0.0.2][::1][]",
		`{{range lookupSRV "a" "tcp" "web"}}{{.Target}}{{.Port}}{{end}}`:                "a.2b.1",
		`{{lookupIP "down"}}`: "t:1: lookup down: failed",
	} {
		parsed, err := ParseTemplate("t", text)
		if err != nil {
			t.Fatal(err)
		}
		v := newView(newMemory(), time.Minute)
		v.resolver = zone{}
		got, err := parsed.execute(t.Context(), v)
		if err != nil {
			got = []byte(err.Error())
		}
		if string(got) != want || !v.polled {
			t.Errorf("%s: %s, want %s; polled: %v", text, got, want, v.polled)
		}
	}
}

func TestRenderer_PollsWhatItCannotWatch(t *testing.T) {
	f := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		defer f.start(t, f.file(t, "a", `{{fileExists "`+f.dir+`/flag"}}`, "", ""))()
		f.want(t, "a", "false")
		save(t, f.dir+"/flag", "")
		pass(pollInterval + time.Second)
		f.want(t, "a", "true")
	})
}
