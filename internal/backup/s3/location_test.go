// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"strings"
	"testing"
)

func TestLocation_FromItsURL(t *testing.T) {
	for text, want := range map[string]Location{
		"s3://backups":            {"backups", ""},
		"s3://backups/":           {"backups", ""},
		"S3://backups/a":          {"backups", "a"},
		"s3://my.backups/a/b c/":  {"my.backups", "a/b c"},
		"s3://":                   {},
		"s3:///a":                 {},
		"s3://Upper/a":            {},
		"s3://host:9000/a":        {},
		"s3://id:secret@backups":  {},
		"s3://backups/a/../b":     {},
		"s3://backups/a//b":       {},
		"s3://backups/a\nb":       {},
		"https://backups.example": {},
	} {
		got, err := ParseURL(text)
		if got != want || (err == nil) != (want != Location{}) || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("%q is read as %+v, %v", text, got, err)
		}
	}
	for text, want := range map[string]string{"s3://bbb/a/x.db": "s3://bbb/a x.db", "s3://bbb/x.db": "s3://bbb x.db", "s3://bbb/x.db.age": "s3://bbb x.db.age", "s3://bbb/a/x": "s3://bbb/a/x "} {
		l, err := ParseURL(text)
		dir, name := l.SplitFile()
		if got := dir.String() + " " + name; err != nil || got != want {
			t.Errorf("%s is split into %q, %v, want %q", text, got, err, want)
		}
	}
}

func TestIsPlain_InAnyLetterCase(t *testing.T) {
	for endpoint, want := range map[string]bool{"http://s3:9000": true, "HTTP://s3:9000": true, "https://s3:9000": false, "": false} {
		if got := IsPlain(endpoint); got != want {
			t.Errorf("%q is plain: %t, want %t", endpoint, got, want)
		}
	}
}

func TestCheckEndpoint_WantsAServerAlone(t *testing.T) {
	for text, good := range map[string]bool{
		"": true, "https://s3.example.org": true, "http://[::1]:9000/": true,
		"s3.example.org:9000": false, "ftp://s3.example.org": false, "https://id:secret@s3.example.org": false, "https://s3.example.org/backups": false, "https://:9000": false,
	} {
		if err := CheckEndpoint(text); (err == nil) != good || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func FuzzParseURL(f *testing.F) {
	f.Add("s3://backups/a/b")
	f.Fuzz(func(t *testing.T, text string) {
		l, err := ParseURL(text)
		if err != nil {
			return
		}
		if again, err := ParseURL(l.String()); err != nil || again != l {
			t.Errorf("%q is read as %+v, and that as %+v, %v", text, l, again, err)
		}
	})
}
