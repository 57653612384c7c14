// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// read returns the entries as name=value, separated by |, or the error.
func read(name, text string) string {
	f, err := Read(name, strings.NewReader(text), false)
	if err != nil {
		return err.Error()
	}
	var entries []string
	for _, entry := range f.Entries {
		entries = append(entries, entry.Name+"="+string(entry.Value))
	}
	return strings.Join(entries, "|")
}

var nestedFiles = map[string]string{
	"a:\n  b: [x, {c: 010}]\n  d: no\n":               "a/b/0=x|a/b/1/c=010|a/d=no",
	`{"a": {"b": [1.10, true, null, "\/"]}, "c": {}}`: "a/b/0=1.10|a/b/1=true|a/b/2=null|a/b/3=/|c=",
	`[{"a": 1}]`: "0/a=1",
	"a:\nb: # none\nc: {}\nd: []\ne: ~\nf:\n  #g: 1\n":           "a=|b=|c=|d=|e=~|f=",
	"encoding:\n  base64: true\n":                                "encoding/base64=true",
	`{"encoding": {"base64": "YQ=="}}`:                           "encoding/base64=YQ==",
	"cluster:\n  name: a\nrevision: 3\n":                         "cluster/name=a|revision=3",
	"a: &d {x: 1, y: 2}\nb: {y: 3, <<: [*d, {x: 4, z: 5}]}\n":    "a/x=1|a/y=2|b/x=1|b/y=3|b/z=5",
	"a: &l [{x: 1}]\nb: {<<: *l}\n":                              "a/0/x=1|b/x=1",
	"a: &v text\nb: *v\n":                                        "a=text|b=text",
	"# c\n%YAML 1.2\n---\na: '%YAML 1.2'\n":                      "a=%YAML 1.2",
	`a: "\/\\/" # "\/` + "\nb: '\\/'\n\"\\/\": \\/\nc: |\n  \\/": `/=\/|a=/\/|b=\/|c=\/`,
	"a: long\n  text - more\n":                                   "a=long text - more",

	"{}":                          "f:1: the file is empty",
	"some text":                   `f:1: expected YAML with "name: value", JSON, or lines of the form NAME=value`,
	"a: b\ncolor: #fff\n":         `f:2: the value is missing: write "" for an empty one, and quote text that begins with #`,
	"a: &secret\n":                "f:1: " + noAliases,
	"a: !vault {b: c}\n":          "f:1: " + unsupportedTag,
	"a/b: 1\na:\n  b: 2\n":        `f:3: duplicate key "a/b", first in line 1`,
	"a: {b: 1}\na: {c: 2}\n":      `f:2: duplicate key "a", first in line 1`,
	"a: &a [*a]\n":                "f:1: " + tooDeep,
	"a: &a {<<: *a}\n":            "f:1: " + tooDeep,
	"a: b\n  - c\n":               "f:1: a list follows the value: remove one of them, or write | before text of several lines",
	"prefix: /a/\nkey:\n  a: b\n": `f:2: unknown field "key": the fields are prefix, cluster, revision, keys and end; indent keys below "keys", or use --nested if the file is not an export`,
}

func TestRead_FlattensNestedFiles(t *testing.T) {
	for text, want := range nestedFiles {
		if got := read("f", text); got != want {
			t.Errorf("%q:\n got %s\nwant %s", text, got, want)
		}
	}
	if f, err := Read("f", strings.NewReader("keys: [a]\nprefix: b"), true); !strings.HasSuffix(dump(f), `[{"keys/0" "a"} {"prefix" "b"}]`) {
		t.Errorf("with nested set: %s, %v", dump(f), err)
	}
}

func TestIsBeyondList_FindsTheElementsOfShortenedLists(t *testing.T) {
	f, err := Read("f", strings.NewReader("a: [x, {b: [y]}]\nnone: []\nmap: {0: x}\n"), false)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"a/2": true, "a/10/b": true, "a/1/b/1": true, "none/0": true,
		"a/1": false, "a/1/c": false, "a/x": false, "map/1": false, "2": false,
	} {
		if got := f.IsBeyondList(name); got != want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestRead_LimitsWhatAliasesExpandTo(t *testing.T) {
	text := "l0: &l0 " + strings.Repeat("x", 1<<20) + "\n"
	for i := range 30 {
		text += fmt.Sprintf("l%d: &l%[1]d [*l%d, *l%[2]d]\n", i+1, i)
	}
	if _, err := Read("f", strings.NewReader(text), false); !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v", err)
	}
}

func FuzzRead(f *testing.F) {
	for _, files := range []map[string]string{nestedFiles, envFiles} {
		for text := range files {
			f.Add(text)
		}
	}
	f.Fuzz(func(t *testing.T, text string) {
		file, err := Read("f", strings.NewReader(text), false)
		if err == nil {
			checkRoundTrip(t, file)
		} else if !errors.As(err, new(*Error)) && !errors.Is(err, ErrTooLarge) {
			t.Errorf("no line: %v", err)
		}
	})
}
