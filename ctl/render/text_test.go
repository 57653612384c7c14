// SPDX-License-Identifier: Apache-2.0

package render

import (
	"strings"
	"testing"
)

func wantResults(t *testing.T, store *memory, results map[string]string) {
	t.Helper()
	for text, want := range results {
		if got, err := result(t, store, text); err != nil || got != want {
			t.Errorf("%s\nrenders %q, %v\n   want %q", text, got, err, want)
		}
	}
}

func wantErrors(t *testing.T, store *memory, messages map[string]string) {
	t.Helper()
	for text, want := range messages {
		got, err := result(t, store, text)
		if err == nil || !strings.Contains(err.Error(), want) || hasBreak(err.Error()) || strings.Contains(err.Error(), "secret") || len(err.Error()) > 1000 {
			t.Errorf("%s\nrenders %q, %v\n   want the error %q", text, got, err, want)
		}
	}
}

func TestText_KeepsTheTemplatesLineBreaks(t *testing.T) {
	store := newMemory("/l/a", "1", "/l/b", "2", "/two", "a\nb", "/end", "80\n", "/csv", "a,b,", "/ten", "10", "/format", "%c")
	wantResults(t, store, map[string]string{
		`{{range gets "/l/*"}}{{printf "%s %s\n" .Value (base .Key)}}{{end}}`:                             "1 a\n2 b\n",
		`{{println (getv "/l/a") 2}}{{println}}{{print "a" "\n" 1 2}}`:                                    "1 2\n\na\n1 2",
		`{{$n := "\n"}}{{$n}}{{with "\n"}}{{.}}{{end}}{{or "" "\n"}}{{(map "a" "\n").a}}`:                 "\n\n\n\n",
		`{{define "x"}}{{.}}{{end}}{{template "x" "a\n"}}`:                                                "a\n",
		`{{$s := ""}}{{range getvs "/l/*"}}{{$s = printf "%s%s\n" $s .}}{{end}}{{trimSuffix $s "2\n"}}`:   "1\n",
		`{{join (getvs "/l/*") "\n"}}|{{replace (getv "/csv") "," "\n" -1}}`:                              "1\n2|a\nb\n",
		`{{getv "/none" "a\n"}}{{getenv "RENDER_NONE" "b\n"}}{{toUpper "c\n"}}{{html "<\n"}}`:             "a\nb\nC\n&lt;\n",
		`{{range split "a\n,b\n" ","}}{{.}}{{end}}{{range split (getv "/two") "\n"}}{{.}};{{end}}`:        "a\nb\na;b;",
		`{{printf "%q\n" (getv "/two")}}{{printf "A=%s\n" (shell (getv "/two"))}}`:                        "\"a\\nb\"\nA='a\nb'\n",
		`{{printf "%s\n" (getv "/end") | raw}}{{println "a" | base64Encode}} {{eq (getv "/end") "80\n"}}`: "80\n\nYQo= true",
		`{{replace (getv "/end") "," "\n" -1}} {{replace (getv "/two") "\n" " " -1}}`:                     "80 a b",
	})
	refused := map[string]string{}
	for _, text := range []string{
		`printf "%s\n" (getv "/two")`, `print "\n" (getv "/two") | toUpper`,
		`printf "%c\n" (atoi (getv "/ten"))`, `printf (getv "/two")`, `printf (print (getv "/format") "\n") 10`, `print (println (getv "/two")) "\n"`,
		`join (getvs "/t*") "\n"`, `replace "x\n" "x" (getv "/two") 1`, `replace (getv "/two") "a" "\n" 1`, `index (split (println (getv "/two")) ",") 0`,
	} {
		refused["{{"+text+"}}"] = "the value has a line break"
	}
	wantErrors(t, store, refused)
}

func TestText_DropsLineBreaksAtTheEndOfValuesOnlyToPrint(t *testing.T) {
	const x = `{{$x := printf "%s\n" (getv "/l/a")}}`
	wantResults(t, newMemory("/l/a", "80\n", "/l/b", "b\r\n"), map[string]string{
		`{{printf "port %s\n" (getv "/l/a")}}{{println "port" (getv "/l/a")}}`: "port 80\nport 80\n",
		`{{printf "%s:%s" (getv "/l/b") (getv "/l/a") | toUpper}}`:             "B:80",
		`{{join (getvs "/l/*") "\n"}}|{{join (getvs "/l/*") ","}}`:             "80\nb|80,b",
		`{{printf "%q\n" (getv "/l/a")}}`:                                      "\"80\\n\"\n",
		x + `{{$x}}{{print $x $x}}{{(map "a" $x).a}}`:                          "80\n80\n80\n80\n",
		x + `{{raw $x}}{{base64Encode $x}} {{toJSON $x}} {{urlquery $x}}`:      "80\n\nODAKCg== \"80\\n\\n\" 80%0A%0A",
		x + `{{len $x}} {{$x | len}} {{eq $x "80\n\n"}} {{slice $x 0 1}}`:      "4 4 true 8",
	})
}

func TestText_WorksWithBuiltinFunctions(t *testing.T) {
	const j = `{{$j := jsonArray (getv "/j")}}`
	wantResults(t, newMemory("/j", `{"port":80,"a\nb":1,"5%":2,"l":[1,2]}`), map[string]string{
		j + `{{$j.port}} {{index $j "a\nb"}} {{"a\nb" | index $j}} {{$k := "5%"}}{{index $j $k}}`:                              "80 1 1 2",
		j + `{{eq $j.none nil}} {{eq $j.none "a"}} {{lt $j.port 81}} {{slice $j.l 1}} {{index $j "l" 0}} {{slice "a\nb" 0 2}}`: "true false true [2] 1 a\n",
	})
}

func TestText_OnlyWholeWordsOfShellHaveLineBreaks(t *testing.T) {
	store := newMemory("/v", "a,b\nevil,c", "/format", "%[1]sevil%[1]s", "/copy", "'a,b\nevil,c'")
	const q, word = `{{$q := shell (getv "/v")}}`, "'a,b\nevil,c'"
	wantResults(t, store, map[string]string{
		q + `{{printf "A=%s\n" $q | printf "%sB=1"}}{{println $q}}`:             "A=" + word + "\nB=1" + word + "\n",
		`{{$f := "%s%s"}}{{printf $f "a" "\n"}}{{printf (getv "/format") "-"}}`: "a\n-evil-",
	})
	refused := map[string]string{}
	for _, text := range []string{
		`html $q`, `replace $q "'" "" -1`, `index (split $q ",") 1`, `printf "%.8s" $q`, `slice $q 1 8`, `trimPrefix $q "'"`, `base $q`,
		`println $q | printf "%.8s"`, `slice (print $q "\n") 1 8`, `print $q (getv "/copy")`, `printf $q`,
		`printf (getv "/format") "\n"`, `printf (print (getv "/format") "\n") "\n"`, `printf (getv "/format") $q`,
	} {
		refused[q+"{{"+text+"}}"] = "the value has a line break"
	}
	wantErrors(t, store, refused)
}

func TestText_FormatsNumbersOrFails(t *testing.T) {
	store := newMemory("/j", `{"port":1790,"big":1000000,"half":0.5}`, "/odd", "%!f(int=1)")
	const j = `{{$j := json (getv "/j")}}`
	wantResults(t, store, map[string]string{
		j + `{{printf "%.0f %7.1f %d %v %.2f" $j.port $j.port $j.big $j.big $j.half}}`: "1790  1790.0 1000000 1000000 0.50",
		`{{printf "%*d|%03d|%x|%%!(%T" 3 1 2 255 0}}`:                                  "  1|002|ff|%!(int",
		`{{printf "%s %v" (getvs "/o*") (map "%!d(" 1)}}`:                              "[%!f(int=1)] map[%!d(:1]",
		`{{printf "%s %[1]s" (getv "/odd")}}`:                                          "%!f(int=1) %!f(int=1)",
	})
	wantErrors(t, store, map[string]string{
		`{{printf "%d" (getv "/odd")}}`:          "does not fit its arguments (text)",
		j + `{{printf "%s %s" $j.port $j.none}}`: "(a number, missing)",
		`{{printf "%d" (json "[\"a!\"]")}}`:      "does not fit its arguments (a list)",
		`{{printf "%d" (getvs "/o*")}}`:          "does not fit",
		`{{printf "%s" (map "%" 1)}}`:            "does not fit its arguments (an object)",
		`{{printf "%s"}}`:                        "does not fit",
		`{{printf "a" "secret"}}`:                "does not fit",
		j + `{{toUpper $j.port}}`:                "argument 1 is a number, not text",
	})
}

func TestTemplate_ErrorsHaveNoValuesOrControlCharacters(t *testing.T) {
	store := newMemory("/name", "x\x1b[2J\nWrote", "/long", strings.Repeat("x", 5000), "/v", "a secret", "/j", `{"a":"my secret","l":["secret"]}`)
	wantErrors(t, store, map[string]string{
		`{{getv (getv "/name")}}`:                      `the key "x\x1b[2J\nWrote" does not exist`,
		`{{get (getv "/name")}}`:                       `the key "x\x1b[2J\nWrote" does not exist`,
		`{{getv (getv "/long")}}`:                      `xx…" does not exist`,
		`{{fileExists (print (getv "/name") "\x00")}}`: `x\x1b[2J\nWrote`,
		`{{json (getv "/v")}}`:                         `the value of "/v" is not JSON`,
		`{{atoi (getv "/v")}}`:                         `the value of "/v" is not an integer`,
		`{{parseBool (getv "/v")}}`:                    `the value of "/v" is not true`,
		`{{base64Decode (getv "/v")}}`:                 `the value of "/v" is not base64`,
		`{{word (json (getv "/j")).a}}`:                `a part of the key "/j" or of its value is not one word`,
		`{{join (getv "/v") ","}}`:                     "not text",
		`{{range getv "/v"}}{{end}}`:                   "range needs a list",
		`{{$l := (json (getv "/j")).l}}{{eq $l $l}}`:   "cannot be compared",
	})
}
