// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"
)

var traps = append(strings.Fields(`no Y 010 1e3 0x1f ~ null 12:30 2026-01-01 << = - ? : # & * ! | > ' " \ {} [ , % @ --- ... a A a/b / .. .git NUL é 😀 base64`),
	"", " ", "\t", "\n", "\n", "a\nb", "\r\n", "\x00", "\x1b", "\x7f", "\xff", "\u0085", "\u00a0", "\u2028", "\ufeff", "\ufffd", "\uffff", strings.Repeat("k", 600))

func fileOf(keys map[string]string) *File {
	f := &File{Prefix: "/app/", HasPrefix: true, Cluster: 0x1e3, Revision: 7}
	for name, value := range keys {
		f.Entries = append(f.Entries, Entry{name, []byte(value)})
	}
	f.sort()
	return f
}

func randomFile(seed uint64) *File {
	random := rand.New(rand.NewPCG(seed, 0))
	text := func() (s string) {
		for range 1 + random.IntN(4) {
			s += traps[random.IntN(len(traps))]
		}
		return s
	}
	keys := map[string]string{}
	for range random.IntN(30) {
		keys[text()] = text()
	}
	f := fileOf(keys)
	f.Prefix = text()
	return f
}

func dump(f *File) string {
	if f == nil {
		return "no file"
	}
	return fmt.Sprintf("%q %v %x %d %q", f.Prefix, f.HasPrefix, f.Cluster, f.Revision, f.Entries)
}

var trailingSpace = regexp.MustCompile(`(?m)[ \t]+$`)

func checkRoundTrip(t *testing.T, f *File) {
	t.Helper()
	for _, text := range [][]byte{f.YAML(), f.JSON()} {
		crlf := bytes.ReplaceAll(trailingSpace.ReplaceAll(text, nil), []byte("\n"), []byte("\r\n"))
		wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().Bytes(crlf)
		for _, saved := range [][]byte{text, append([]byte("\ufeff"), crlf...), wide} {
			if got, err := Parse("f", saved); dump(got) != dump(f) {
				t.Fatalf("%s\n got %s, %v\nwant %s", text, dump(got), err, dump(f))
			}
		}
	}
}

func TestFile_RoundTripsThroughEditors(t *testing.T) {
	for seed := range uint64(200) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) { checkRoundTrip(t, randomFile(seed)) })
	}
}

func TestYAML_HasOnlyStringsForOtherTools(t *testing.T) {
	for _, trap := range traps {
		var got struct{ Keys map[any]any }
		if err := yaml.Unmarshal(fileOf(map[string]string{trap: trap}).YAML(), &got); err != nil || got.Keys[trap] != trap {
			t.Errorf("%q became %v, %v", trap, got, err)
		}
	}
}

func TestYAML_KeysCanBeAddedToAnEmptyExport(t *testing.T) {
	checkRoundTrip(t, fileOf(nil))
	text := bytes.Replace(fileOf(nil).YAML(), []byte("end:"), []byte("  a: b\nend:"), 1)
	if f, err := Parse("f", text); dump(f) != dump(fileOf(map[string]string{"a": "b"})) {
		t.Errorf("%s, %v", dump(f), err)
	}
}

func TestYAML_KeepsTheLinesOfAValueWithATrailingSpace(t *testing.T) {
	const want = `
  a: "\
    one \n\
   \  two\n"
`
	if got := string(fileOf(map[string]string{"a": "one \n  two\n"}).YAML()); !strings.Contains(got, want) {
		t.Errorf("got\n%s", got)
	}
}

func TestParse_ScalarsAreText(t *testing.T) {
	for _, text := range []string{"keys:\n  010: 1e3\n  no: true\n  x: 1.10", `{"keys": {"no": true, "010": 1e3, "x": 1.10}}`} {
		if f, err := Parse("f", []byte(text)); !strings.HasSuffix(dump(f), `[{"010" "1e3"} {"no" "true"} {"x" "1.10"}]`) {
			t.Errorf("%s: %s, %v", text, dump(f), err)
		}
	}
}

func TestParse_RefusesEveryTruncatedExport(t *testing.T) {
	f := fileOf(map[string]string{"a": "one\ntwo\n", "end": "true"})
	inGit := *f
	inGit.Revision = 0
	for _, text := range [][]byte{f.YAML(), f.JSON(), inGit.YAML(), bytes.Replace(inGit.YAML(), []byte(`"1e3"`), []byte("any"), 1)} {
		if _, err := Read("f", bytes.NewReader(text), false); err != nil {
			t.Error(err)
		}
		for n := range len(text) - 1 {
			if _, err := Read("f", bytes.NewReader(text[:n]), false); err == nil {
				t.Errorf("accepted %q", text[:n])
			}
		}
	}
}

const head = "keys:\n  a: b\n"

var mistakes = map[string]string{
	"```yaml\n" + head:                    "f:1: a Markdown fence",
	"// note\n{\n\"keys\": {}}":           "f:1: invalid comment",
	"prefix:\u00a0/\n" + head:             "f:1: a no-break space",
	"# nothing\n":                         "f:1: the file is empty",
	"keys:\n":                             `f:1: "keys" needs`,
	head + "  'a': c":                     `f:3: duplicate key "a", first in line 2`,
	head + "  !!binary YQ==: c":           "f:3: duplicate key",
	"end: true\n" + head:                  "f:3: the file seems truncated",
	head + "end: true\n  c: d\n":          "f:4: " + afterEnd,
	head + "end: true\nc: d\n":            "f:4: " + afterEnd,
	head + "end: true\nC=d\n":             "f:4: " + afterEnd,
	head + "end: true\r\n#\n\n\tc: d":     "f:6: " + afterEnd,
	head + "  c: d: e\nend: true # x\n":   "f:3: mapping values",
	`{"keys": {}, "end": true, "c": 1}`:   "f:1: " + afterEnd,
	head + "keys: {}":                     "f:3: duplicate field",
	head + "c: d":                         "f:3: unknown field",
	head + "  c: &secret":                 "f:3: unsupported anchor",
	head + "  c: *secret":                 "f:3: unsupported anchor",
	head + "  c: !secret":                 "f:3: unsupported tag",
	head + "  c: #fff":                    "f:3: the value is missing",
	head + "  c: ! secret":                "f:3: unsupported tag",
	head + "  c: [x\n  e: f\n":            "f:3: did not find",
	head + "\r\n  é: ! x":                 "f:4: unsupported tag",
	head + "  c: {d: e}":                  "f:3: a value is text",
	head + "  c:\n    base64: none":       "f:4: a value is text",
	head + "  c: {base64: true}":          "f:3: a value is text",
	`{"keys": {"c": {"base64": true}}}`:   "f:1: a value is text",
	head + "    - c\n":                    "f:2: a list follows",
	head + "  c: !!binary x":              "f:3: illegal base64",
	head + "  c: \xe9":                    "f:3: invalid UTF-8",
	"k\x00e\x00y\x00s\x00:\x00":           "f:1: invalid UTF-8",
	head + "  c: \x1b":                    "f:3: control character",
	head + "  c: d: e":                    "f:3: mapping values",
	head + "  c: 'd\n  e: f\n":            "f:3: found unexpected end",
	head + "\tc: d\n  e: f\n":             "f:3: found a tab",
	head + "  c: d\n e: f\n  g: h\n":      "f:4: did not find",
	head + "---\n" + head:                 "f:3: a second",
	"{\"keys\": {\n\"a\": 1,\n\"a\": 2}}": "f:3: duplicate key",
	"{\"keys\": {\n\"a\": 1,\n}}":         "f:3: invalid JSON",
	"{\"keys\": {\n\"a\": null}}":         "f:2: null",
	`{"keys": {"a": "\ud800"}}`:           "f:1: unpaired surrogate",
}

func TestParse_NamesTheLineOfAMistake(t *testing.T) {
	for text, want := range mistakes {
		if _, err := Parse("f", []byte(text)); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for text := range mistakes {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		checkRoundTrip(t, fileOf(map[string]string{string(text): string(text)}))
		if file, err := Parse("f", text); err == nil {
			checkRoundTrip(t, file)
		} else if !errors.As(err, new(*Error)) {
			t.Errorf("no line: %v", err)
		}
	})
}

func TestParse_NamesANullAsItIsWritten(t *testing.T) {
	_, err := Parse("f", []byte(`{"revision": null, "keys": {}}`))
	if err == nil || !strings.Contains(err.Error(), `revision "null"`) {
		t.Errorf("got %v", err)
	}
}
