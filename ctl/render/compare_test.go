// SPDX-License-Identifier: Apache-2.0

package render

import (
	"math"
	"net"
	"strings"
	"testing"
	"text/template"
)

const numbers = `{{$j := json "{\"two\":2,\"half\":0.5,\"float\":2.0,\"big\":9007199254740993,\"million\":1000000,\"on\":true,\"list\":[1]}"}}`

func TestCompare_TakesNumbersWithAndWithoutAFraction(t *testing.T) {
	const all = `{{eq $a $b}} {{ne $a $b}} {{lt $a $b}} {{le $a $b}} {{gt $a $b}} {{$b | ge $a}}`
	const less, same, greater = "false true true true false false", "true false false true false true", "false true false false true true"
	results := map[string]string{}
	for pair, want := range map[[2]string]string{
		{"$j.two", "0.0"}: greater, {"$j.half", "1"}: less, {"$j.half", "$j.two"}: less, {"$j.two", "2.0"}: same, {"$j.float", "$j.two"}: same,
		{"$j.big", "9007199254740992"}: greater, {"$j.big", "9007199254740992.0"}: greater, {"$j.big", "9007199254740993"}: same,
		{`index "a" 0`, "97.5"}: less, {`"10"`, `"9"`}: less, {`"a\n"`, `getv "/line"`}: same,
	} {
		results[numbers+"{{$a := "+pair[0]+"}}{{$b := "+pair[1]+"}}"+all] = want
	}
	results[numbers+`{{eq $j.two 1 1.5 2.0}} {{eq $j.two 1 3}} {{eq $j.on true}} {{ne $j.on false}}`] = "true false true true"
	results[numbers+`{{eq $j.none 0}} {{eq $j.none nil}} {{ne $j.list nil}} {{eq (get "/line") (get "/line")}}`] = "false true true true"
	store := newMemory("/line", "a\n")
	wantResults(t, store, results)
	wantErrors(t, store, map[string]string{
		numbers + `{{eq $j.two "2"}}`:      "cannot compare a number with text: a value is text until atoi",
		numbers + `{{lt $j.on false}}`:     "cannot compare a boolean with a boolean",
		numbers + `{{gt $j.none 0}}`:       "a value to compare is missing",
		numbers + `{{ne $j.list $j.list}}`: "lists and maps cannot be compared",
	})
}

func TestQuoting_TakesNumbersAsTheyPrint(t *testing.T) {
	results := map[string]string{}
	for field, text := range map[string]string{"two": "2", "half": "0.5", "big": "9007199254740993", "million": "1000000", "on": "true"} {
		results[numbers+"{{$n := $j."+field+"}}{{$n}} {{shell $n}} {{haproxy $n}} {{word $n}} {{toJSON $n}}"] = text + " '" + text + "' " + text + " " + text + " " + text
	}
	wantResults(t, newMemory(), results)
	wantErrors(t, newMemory(), map[string]string{
		numbers + `{{shell $j.none}}`:   "argument 1 is missing, not text",
		numbers + `{{haproxy $j.list}}`: "argument 1 is a list, not text",
	})
}

// Where text/template has a result, it is the oracle.
func TestCompare_KeepsTheResultsOfTextTemplate(t *testing.T) {
	values := []any{
		nil, true, false, 0, -1, 2, math.MaxInt64, uint8(2), uint16(80), 0.5, 2.0, "", "2", "a", Pair{}, Pair{Key: "a"},
		[]string(nil), []string{}, []string{"a"}, []Pair(nil), map[string]any(nil), map[string]any{}, new(net.SRV),
	}
	ours := functions(t.Context(), nil)
	for _, name := range []string{"eq", "ne", "lt", "le", "gt", "ge"} {
		text := "{{" + name + " .a .b}}"
		builtin, own := template.Must(template.New("").Parse(text)), template.Must(template.New("").Funcs(ours).Parse(text))
		for _, a := range values {
			for _, b := range values {
				var want, got strings.Builder
				if data := map[string]any{"a": a, "b": b}; builtin.Execute(&want, data) == nil {
					if err := own.Execute(&got, data); got.String() != want.String() {
						t.Errorf("%s %#v %#v: %q, %v; want %s", name, a, b, &got, err, &want)
					}
				}
			}
		}
	}
	wantResults(t, newMemory(), map[string]string{`{{eq (ls "/none") nil}} {{ne (gets "/none/*") nil}}`: "true false"})
}
