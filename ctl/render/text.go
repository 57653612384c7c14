// SPDX-License-Identifier: Apache-2.0

package render

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// The type of a text says where its line breaks and control characters come from:
//
//	string    from values; output drops line breaks at the end and refuses the others
//	verbatim  from the template's literals, raw or shell; output prints them
//	mixed     from both; output refuses them
//
// The characters are the same in each, so a function that only reads a text takes all three.
type (
	verbatim string
	mixed    string
)

var (
	errNoValue   = errors.New("there is no value: test for it with if, or print another one with or")
	errLineBreak = errors.New("the value has a line break or a control character, which could begin a line of its own: quote it with toJSON or shell, remove it with trimSpace, or print it as it is with raw")
)

// output returns the text that is printed for a value. As a shell does for $(…), it
// removes line breaks at the end, which many tools add to a value.
func output(value any) (string, error) {
	switch value := value.(type) {
	case nil:
		return "", errNoValue
	case verbatim:
		return string(value), nil
	case mixed:
		return "", errLineBreak
	}
	text := strings.TrimRight(fmt.Sprint(value), "\r\n")
	if hasBreak(text) {
		return "", errLineBreak
	}
	return text, nil
}

// breaksLine reports characters that some program takes for the end of a line, and
// other control characters.
func breaksLine(r rune) bool {
	return unicode.IsControl(r) && r != '\t' || r == '\u2028' || r == '\u2029'
}

func hasBreak(text string) bool { return strings.ContainsFunc(text, breaksLine) }

// typed gives a text its type. own: the template has contributed line breaks; foreign: a
// value has.
func typed(text string, own, foreign bool) any {
	switch {
	case !own || !hasBreak(text):
		return text
	case foreign:
		return mixed(text)
	}
	return verbatim(text)
}

// anyText is a parameter that takes a string, verbatim or mixed, and remembers which.
type anyText struct {
	text         string
	own, foreign bool
}

func textOf(value any) (t anyText, ok bool) {
	switch v := value.(type) {
	case string:
		return anyText{v, false, hasBreak(v)}, true
	case verbatim:
		return anyText{string(v), hasBreak(string(v)), false}, true
	case mixed:
		return anyText{string(v), true, true}, true
	}
	return anyText{}, false
}

// with returns a part or a transformation of the text, with the same type.
func (t anyText) with(text string) any { return typed(text, t.own, t.foreign) }

// acceptText returns a function whose parameters of type string and anyText take each type
// of text. text/template converts no arguments.
func acceptText(function any) any {
	f := reflect.ValueOf(function)
	declared, variadic := slices.Collect(f.Type().Ins()), f.Type().IsVariadic()
	isText := func(t reflect.Type) bool { return t == reflect.TypeFor[string]() || t == reflect.TypeFor[anyText]() }
	in := slices.Clone(declared)
	for i := range in {
		if isText(in[i]) {
			in[i] = reflect.TypeFor[any]()
		}
	}
	call := f.Call
	if variadic {
		call = f.CallSlice
	}
	return reflect.MakeFunc(reflect.FuncOf(in, slices.Collect(f.Type().Outs()), variadic), func(args []reflect.Value) []reflect.Value {
		for i, want := range declared {
			if !isText(want) {
				continue
			}
			t, ok := textOf(args[i].Interface())
			if !ok { // text/template returns a panic as the error of the call
				panic(fmt.Errorf("argument %d is %s, not text", i+1, kindOf(args[i].Interface())))
			}
			if args[i] = reflect.ValueOf(t); want.Kind() == reflect.String {
				args[i] = reflect.ValueOf(t.text)
			}
		}
		return call(args)
	}).Interface()
}

// kindOf describes a value for a message, without its content.
func kindOf(value any) string {
	switch reflect.ValueOf(value).Kind() {
	case reflect.Invalid:
		return "missing"
	case reflect.String:
		return "text"
	case reflect.Int, reflect.Float64:
		return "a number"
	case reflect.Slice:
		return "a list"
	case reflect.Bool:
		return "a boolean"
	}
	return "an object"
}

// compose returns what a function makes of its arguments, with its type. A second call
// without the template's line breaks shows whether values add any: %q removes them, and
// %c makes them of numbers.
func compose(f func(...any) string, args ...any) any {
	blanked, own := slices.Clone(args), false
	for i, arg := range args {
		t, _ := textOf(arg)
		own = own || t.own
		if t.own && !t.foreign {
			blanked[i] = strings.Map(blank, t.text)
		}
	}
	return typed(f(args...), own, own && hasBreak(f(blanked...)))
}

func blank(r rune) rune {
	if breaksLine(r) {
		return ' '
	}
	return r
}

func composing(f func(...any) string) func(...any) any {
	return func(args ...any) any { return compose(f, args...) }
}

func printLine(args ...any) any {
	line, _ := textOf(compose(func(args ...any) string { return strings.TrimSuffix(fmt.Sprintln(args...), "\n") }, args...))
	return typed(line.text+"\n", true, line.foreign)
}

// whole is an integer that also takes the verbs of a float. In confd, all numbers of JSON
// are floats.
type whole int

func (w whole) Format(s fmt.State, verb rune) {
	var number any = int(w)
	if strings.ContainsRune("eEfFgG", verb) {
		number = float64(w)
	}
	fmt.Fprintf(s, fmt.FormatString(s, verb), number)
}

var floatVerb = regexp.MustCompile(`%[^a-zA-Z%]*[eEfFgG]`)

// badVerb matches what package fmt prints for a format that does not fit its arguments.
var badVerb = regexp.MustCompile(`%!.?\(`)

func printFormat(format anyText, args ...any) (any, error) {
	all := []any{format.with(format.text)}
	var harmless []any // without values that look like badVerb
	for _, arg := range args {
		if number, is := arg.(int); is && floatVerb.MatchString(format.text) {
			arg = whole(number)
		}
		all = append(all, arg)
		if strings.ContainsAny(fmt.Sprint(arg), "%!") {
			arg = reflect.Zero(reflect.TypeOf(arg)).Interface()
		}
		harmless = append(harmless, arg)
	}
	if badVerb.MatchString(fmt.Sprintf(strings.ReplaceAll(format.text, "%%", "%% "), harmless...)) {
		kinds := make([]string, len(args))
		for i, arg := range args {
			kinds[i] = kindOf(arg)
		}
		return nil, fmt.Errorf("the format of printf does not fit its arguments (%s): use one verb for each, such as %%v", strings.Join(kinds, ", "))
	}
	return compose(func(all ...any) string { return fmt.Sprintf(fmt.Sprint(all[0]), all[1:]...) }, all...), nil
}

// join joins texts, also those from JSON.
func join(list any, separator anyText) (any, error) {
	items := reflect.ValueOf(list)
	if items.Kind() != reflect.Slice {
		return nil, fmt.Errorf("join needs a list and a separator, not %s", kindOf(list))
	}
	var parts []any
	for i := range items.Len() {
		if i > 0 {
			parts = append(parts, separator.with(separator.text))
		}
		parts = append(parts, items.Index(i).Interface())
	}
	return compose(fmt.Sprint, parts...), nil // it adds no blank beside a separator
}

// split returns a []string, unless a part has line breaks of the template.
func split(t anyText, separator string) any {
	parts := strings.Split(t.text, separator)
	if !t.own || !slices.ContainsFunc(parts, hasBreak) {
		return parts
	}
	list := make([]any, len(parts))
	for i, part := range parts {
		list[i] = t.with(part)
	}
	return list
}

func replace(t anyText, old string, with anyText, n int) any {
	rest := strings.Replace(t.text, old, " ", n)
	if rest == t.text && old != " " { // nothing is replaced
		return t.with(t.text)
	}
	return typed(strings.Replace(t.text, old, with.text, n), t.own || with.own, t.foreign && hasBreak(rest) || with.foreign)
}

func transforming(f func(string) string) func(anyText) any {
	return func(t anyText) any { return t.with(f(t.text)) }
}

func trimming(f func(text, part string) string) func(anyText, string) any {
	return func(t anyText, part string) any { return t.with(f(t.text, part)) }
}
