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
//	literal   a literal of the template; output prints them
//	verbatim  from literals or raw; output prints them
//	quoted    also from values, between the quotes of shell; output prints them, but a
//	          part or a transformation of the text is mixed
//	mixed     from the template and from values; output refuses them
//
// The characters are the same in each, so a function that only reads a text takes them all.
type (
	literal  string
	verbatim string
	quoted   string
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
	case literal, verbatim, quoted:
		return fmt.Sprint(value), nil
	case padded:
		return output(value.trimmed)
	case mixed:
		if hasBreak(string(value)) {
			return "", errLineBreak
		}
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

// anyText is a parameter that takes each type of text, and remembers which.
type anyText struct {
	text         string
	own, foreign bool
	literal      bool
}

func textOf(value any) (t anyText, ok bool) {
	switch v := value.(type) {
	case string:
		return anyText{text: v, foreign: hasBreak(v)}, true
	case literal:
		return anyText{text: string(v), own: hasBreak(string(v)), literal: true}, true
	case verbatim:
		return anyText{text: string(v), own: hasBreak(string(v))}, true
	case quoted, mixed:
		return anyText{text: fmt.Sprint(v), own: true, foreign: true}, true
	case padded:
		return textOf(v.exact)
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
			args[i] = reflect.ValueOf(t)
			if want.Kind() == reflect.String {
				args[i] = reflect.ValueOf(t.text)
			}
		}
		return call(args)
	}).Interface()
}

// kindOf describes a value for a message, without its content.
func kindOf(value any) string {
	switch reflect.ValueOf(exact(value)).Kind() {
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
	var words []int // the arguments that are quoted
	for i, arg := range args {
		t, _ := textOf(arg)
		own = own || t.own
		_, isQuoted := arg.(quoted)
		if isQuoted {
			words = append(words, i)
		}
		if isQuoted || t.own && !t.foreign {
			blanked[i] = strings.Map(blank, t.text)
		}
	}
	foreign := own && hasBreak(f(blanked...))
	for _, i := range words { // quotes protect only a text that stays whole
		one := slices.Clone(blanked)
		one[i] = args[i]
		foreign = foreign || hasBreak(strings.ReplaceAll(f(one...), fmt.Sprint(args[i]), ""))
	}
	result := typed(f(args...), own, foreign)
	if text, is := result.(verbatim); is && len(words) > 0 {
		return quoted(text)
	}
	return result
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
	line := compose(func(args ...any) string { return strings.TrimSuffix(fmt.Sprintln(args...), "\n") }, args...)
	return compose(fmt.Sprint, line, verbatim("\n"))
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
		if t, _ := textOf(arg); t.own && !format.literal { // a value may choose where its line breaks go
			arg = mixed(t.text)
		}
		all, harmless = append(all, arg), append(harmless, withoutText(arg))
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

// withoutText returns a value that takes the same verbs, with all its texts empty.
func withoutText(value any) any {
	switch v := reflect.ValueOf(exact(value)); v.Kind() {
	case reflect.String, reflect.Struct:
		return reflect.Zero(v.Type()).Interface()
	case reflect.Slice:
		list := make([]any, v.Len())
		for i := range list {
			list[i] = withoutText(v.Index(i).Interface())
		}
		return list
	case reflect.Map:
		object := map[string]any{}
		for _, each := range v.Seq2() {
			object[fmt.Sprint(len(object))] = withoutText(each.Interface())
		}
		return object
	}
	return value
}

func join(list any, separator any) (any, error) {
	if _, ok := textOf(separator); !ok {
		return nil, fmt.Errorf("argument 2 is %s, not text", kindOf(separator))
	}
	items := reflect.ValueOf(list)
	if items.Kind() != reflect.Slice {
		return nil, fmt.Errorf("join needs a list and a separator, not %s", kindOf(list))
	}
	var parts []any
	for i := range items.Len() {
		if i > 0 {
			parts = append(parts, separator)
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

// characters returns a text as a string, which text/template can measure and use as a key.
func characters(value any) any {
	if t, ok := textOf(value); ok {
		return t.text
	}
	return value
}

// sliceable returns a text with the type of its parts, because slice keeps the type.
func sliceable(value any) any {
	if t, ok := textOf(value); ok {
		return t.with(t.text)
	}
	return value
}
