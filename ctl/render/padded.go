// SPDX-License-Identifier: Apache-2.0

package render

import (
	"fmt"
	"reflect"
	"strings"
)

// padded is a text that could be printed, but for line breaks at the end of the values
// that it was made of. output prints it without them. Other functions, such as raw and
// base64Encode, get the exact text.
type padded struct{ exact, trimmed any }

func (p padded) String() string               { return fmt.Sprint(p.exact) }
func (p padded) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

func exact(value any) any {
	if p, is := value.(padded); is {
		return p.exact
	}
	return value
}

func trimmed(value any) any {
	switch v := value.(type) {
	case padded:
		return v.trimmed
	case string:
		return strings.TrimRight(v, "\r\n")
	case []string:
		list := make([]string, len(v))
		for i := range v {
			list[i] = strings.TrimRight(v[i], "\r\n")
		}
		return list
	case []any:
		return mapList(v, trimmed)
	}
	return value
}

func mapList(values []any, f func(any) any) []any {
	list := make([]any, len(values))
	for i, each := range values {
		list[i] = f(each)
	}
	return list
}

// dropPadding wraps a function without side effects that makes a text of texts. If the
// result cannot be printed, it calls the function again with trimmed values.
func dropPadding(function any) any {
	f := reflect.ValueOf(function)
	call := func(args []reflect.Value, convert func(any) any) []reflect.Value {
		converted := make([]reflect.Value, len(args))
		for i, arg := range args {
			converted[i] = arg
			if arg.Interface() != nil {
				converted[i] = reflect.ValueOf(convert(arg.Interface()))
			}
		}
		if last := len(args) - 1; f.Type().IsVariadic() {
			converted[last] = reflect.ValueOf(mapList(args[last].Interface().([]any), convert))
			return f.CallSlice(converted)
		}
		return f.Call(converted)
	}
	printable := func(results []reflect.Value) bool {
		_, err := output(results[0].Interface())
		return err == nil
	}
	return reflect.MakeFunc(f.Type(), func(args []reflect.Value) []reflect.Value {
		results := call(args, exact)
		if results[0].IsNil() || printable(results) { // nil: the function failed
			return results
		}
		if again := call(args, trimmed); printable(again) {
			results[0] = reflect.ValueOf(padded{results[0].Interface(), again[0].Interface()})
		}
		return results
	}).Interface()
}
