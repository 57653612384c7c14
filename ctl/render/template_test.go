// SPDX-License-Identifier: Apache-2.0

package render

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

// result renders a template in memory.
func result(t *testing.T, store *memory, text string) (string, error) {
	t.Helper()
	parsed, err := ParseTemplate("t", text)
	if err != nil {
		return "", err
	}
	out, err := parsed.execute(t.Context(), newView(store, time.Minute))
	return string(out), err
}

func TestTemplate_ReadsKeysAsConfdDoes(t *testing.T) {
	store := newMemory(
		"/web/port", "8080", "/web/up/a", `{"ip":"10.0.0.1","port":80,"tags":["x","y"]}`, "/web/up/b", `{"ip":"10.0.0.2","port":1000000,"weight":1.5}`,
		"/web/up/c/deep", "1", "/web/up-2", "no", "/app/one/1", "a", "/app/two/1", "b", "/app/x", "y",
	)
	t.Setenv("RENDER_TEST", "here")
	for text, want := range map[string]string{
		`{{getv "/web/port"}}`: "8080",
		`{{with get "/web/port"}}{{base .Key}}={{.Value}}{{end}}`:                                                "port=8080",
		`{{getv "/none" "7"}}{{keyOrDefault "/none" "8"}}`:                                                       "78",
		`{{if exists "/none"}}a{{else}}b{{end}}{{keyExists "/app/x"}}`:                                           "btrue",
		`{{range gets "/web/up/*"}}{{$d := json .Value}}{{$d.ip}}:{{$d.port}} {{end}}`:                           "10.0.0.1:80 10.0.0.2:1000000 ",
		`{{range gets "/web/up/*"}}{{$d := json .Value}}{{if $d.weight}}{{$d.weight}}{{end}}{{end}}`:             "1.5",
		`{{range gets "/web/up/*"}}{{$d := json .Value}}{{or $d.weight 10}} {{end}}`:                             "10 1.5 ",
		`{{join (getvs "/app/*/1") ","}} {{join (json (getv "/web/up/a")).tags "+"}}`:                            "a,b x+y",
		`{{range ls "/app"}}{{.}} {{end}}|{{range lsdir "/app/"}}{{.}} {{end}}|{{range ls "/none"}}x{{end}}`:     "one two x |one two |",
		`{{range prefix "/web/up"}}{{.Key}} {{end}}`:                                                             "/web/up-2 /web/up/a /web/up/b /web/up/c/deep ",
		`{{index (split (getv "/web/port") "0") 0}} {{dir "/a/b"}} {{toUpper "a"}} {{replace "a-b" "-" "_" -1}}`: "8 /a A a_b",
		`{{env "RENDER_TEST"}} {{getenv "RENDER_NONE" "else"}}`:                                                  "here else",
		`{{base64Decode (base64Encode "a")}} {{(map "a" 1 "b" "c").b}}`:                                          "a c",
		`{{define "server"}}server {{.name}} {{.at}}{{end}}{{template "server" map "name" "a" "at" "b"}}`:        "server a b",
		``: "",
	} {
		if got, err := result(t, store, text); err != nil || got != want {
			t.Errorf("%s\nrenders %q, %v\n   want %q", text, got, err, want)
		}
	}
}

// Whatever a value contains, the result has the lines of the template.
func TestTemplate_ValuesAddNoLines(t *testing.T) {
	const bad = "80\n  server evil 10.6.6.6:80"
	store := newMemory("/bad", bad, "/end", "80\r\n", "/template", `{{getv "/bad"}}`, "/nul", "a\x00b", "/separator", "a\u2028b", "/json", `{"port":"80\nevil"}`)
	for text, want := range map[string]string{
		`port {{getv "/end"}};`:           "port 80;",
		`{{getv "/template"}}`:            `{{getv "/bad"}}`,
		`{{toJSON (getv "/bad")}}`:        `"80\n  server evil 10.6.6.6:80"`,
		`{{shell (getv "/bad")}}`:         "'" + bad + "'",
		`{{raw (getv "/bad")}}{{"\n"}}`:   bad + "\n",
		`{{word (getv "/end")}}`:          "80",
		`{{shell "it's"}} {{haproxy ""}}`: `'it'\''s' ""`, `{{haproxy "a 'b' #"}}`: `a\ \'b\'\ \#`,
	} {
		if got, err := result(t, store, text); err != nil || got != want {
			t.Errorf("%s\nrenders %q, %v\n   want %q", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"a\n{{getv `/bad`}}":                                     "t:2: the value has a line break",
		`{{$v := getv "/bad"}}{{if true}}{{$v}}{{end}}`:          "line break",
		`{{range getvs "/*"}}{{.}}{{end}}`:                       "line break",
		`{{with getv "/bad"}}{{.}}{{end}}`:                       "line break",
		`{{if false}}{{else if true}}{{getv "/bad"}}{{end}}`:     "line break",
		`{{define "x"}}{{.}}{{end}}{{template "x" getv "/bad"}}`: "line break",
		`{{printf "%s" (getv "/bad")}}`:                          "line break",
		`{{getvs "/*"}}`:                                         "line break",
		`{{(json (getv "/json")).port}}`:                         "line break",
		`{{haproxy (getv "/bad")}}`:                              "line break",
		`{{getv "/nul"}}`:                                        "control character",
		`{{getv "/separator"}}`:                                  "line break",
		`{{shell (getv "/nul")}}`:                                "zero byte",
		`{{word (getv "/bad")}}`:                                 "is not one word",
		`{{word "80;"}}`:                                         "is not one word",
	} {
		if got, err := result(t, store, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\nrenders %q, %v\n   want the error %q", text, got, err, want)
		}
	}
}

func TestTemplate_ErrorsNameTheLineAndWhatToDo(t *testing.T) {
	store := newMemory("/text", "a b", "/json", `{"a":1}`)
	for text, want := range map[string]string{
		"\n\n{{getv \"/none\"}}":      `t:3: the key "/none" does not exist: put it, or give a value for this case, as in {{getv "/none" "VALUE"}}`,
		`{{get "/none"}}`:             `t:1: the key "/none" does not exist: put it, or test for it with exists`,
		`{{getv ""}}`:                 "t:1: the key is empty",
		`{{(json (getv "/json")).b}}`: "t:1: there is no value: test for it with if, or print another one with or",
		`{{json (getv "/text")}}`:     `t:1: the value of "/text" is not JSON`,
		`{{gets "/["}}`:               `t:1: "/[" is not a pattern such as /services/*`,
		`{{tree "/a"}}`:               `t:1: function "tree" not defined: the functions are add, atoi, base`,
		"a\n{{if}}":                   "t:2: missing value for if",
		`{{range ls "/"}}`:            "t:1: unexpected EOF",
		`{{join "a" "b"}}`:            "t:1: join needs a list and a separator, not text",
		`{{base64Decode "?"}}`:        `t:1: a text of length 1 is not base64`,
		`{{map "a"}}`:                 "t:1: map needs a value for each name",
	} {
		if got, err := result(t, store, text); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s\nrenders %q, %v\n   want %s", text, got, err, want)
		}
	}
	store.fail(errAway)
	if _, err := result(t, store, `{{getv "/text"}}`); err == nil || err.Error() != `read "/text": the cluster is away` {
		t.Errorf("without the cluster: %v", err)
	}
}

// Notepad and PowerShell save templates in these forms.
func TestTemplate_HoweverTheFileWasSaved(t *testing.T) {
	const text = "port {{getv \"/port\"}}\r\nname \"é\"\r\n"
	little := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(text)) {
		little = append(little, byte(unit), byte(unit>>8))
	}
	for name, saved := range map[string][]byte{"plain": []byte(text), "mark": []byte("\ufeff" + text), "UTF-16": little} {
		path := filepath.Join(t.TempDir(), "t")
		if err := os.WriteFile(path, saved, 0o600); err != nil {
			t.Fatal(err)
		}
		parsed, err := ReadTemplate(path)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		got, err := parsed.execute(t.Context(), newView(newMemory("/port", "80"), time.Minute))
		if want := "port 80\nname \"é\"\n"; err != nil || string(got) != want {
			t.Errorf("%s: %q, %v, want %q", name, got, err, want)
		}
	}
}

// Whatever a value is, the result has the template's lines, or there is none.
func FuzzTemplate_Values(f *testing.F) {
	for _, value := range []string{"a", "a\nb", "a\r\n", "\u2028", `{"a":"b\nc"}`, `["a"]`, "10", "\n", "it's \"a\" # b"} {
		f.Add(value)
	}
	f.Fuzz(func(t *testing.T, value string) {
		for _, text := range []string{
			"{{getv `/v`}}\n", "{{range gets `/*`}}{{.Value | toUpper}}{{end}}\n", "{{define `a`}}{{.}}{{end}}{{template `a` getv `/v`}}\n", "{{getvs `/*`}}\n",
			"{{with $x := json (getv `/v`)}}{{$x}}{{end}}\n", "{{toJSON (getv `/v`)}}\n", "{{haproxy (getv `/v`)}}\n", "{{word (getv `/v`)}}\n",
			`{{printf "%s\n" (getv "/v")}}`, `{{println (getv "/v")}}`, `{{print (getv "/v") "\n" | toUpper}}`, `{{printf "%c\n" (json (getv "/v"))}}`,
			`{{replace "x\n" "x" (getv "/v") 1}}`, `{{printf "%q\n" (getv "/v")}}`,
			`{{printf "%.4s\n" (shell (getv "/v") | html)}}`, `{{join (getvs "/*") "," | println}}`,
		} {
			if got, err := result(t, newMemory("/v", value), text); err == nil && strings.IndexFunc(got, func(r rune) bool { return r < ' ' && r != '\t' }) != len(got)-1 {
				t.Errorf("%s with the value %q renders %q", text, value, got)
			}
		}
	})
}

func FuzzTemplate_Parse(f *testing.F) {
	f.Add(`{{range $i, $v := gets "/*"}}{{$v.Value | toUpper}}{{else}}-{{end}}`)
	f.Add(`{{define "a"}}{{if .}}{{.}}{{else with .}}{{end}}{{end}}{{block "b" .}}{{break}}{{end}}`)
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := ParseTemplate("t", text); err != nil && strings.Contains(err.Error(), "template: ") {
			t.Errorf("%q: %v", text, err)
		}
	})
}

func TestTemplate_RefusesUTF16WithoutAByteOrderMark(t *testing.T) {
	path := filepath.Join(t.TempDir(), "t")
	if err := os.WriteFile(path, []byte("{\x00{\x001\x00}\x00}\x00"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadTemplate(path); err == nil || !strings.Contains(err.Error(), "save it in UTF-8") {
		t.Errorf("got %v", err)
	}
}
