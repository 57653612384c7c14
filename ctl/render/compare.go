// SPDX-License-Identifier: Apache-2.0

package render

import (
	"cmp"
	"errors"
	"fmt"
	"math/big"
	"reflect"
)

// The comparisons replace those of text/template, which refuse an integer beside a float.
// In JSON, the same field is 2 in one value and 0.5 in the next.

// equal reports whether a equals one of the others.
func equal(a, b any, more ...any) (bool, error) {
	x, y := reflect.ValueOf(characters(a)), reflect.ValueOf(characters(b))
	var same bool
	switch c, err := order(a, b); {
	case err == nil:
		same = c == 0
	case a != nil && b != nil && x.Kind() != y.Kind():
		return false, err
	case isNil(x) || isNil(y):
		same = isNil(x) == isNil(y)
	case !x.Comparable() || !y.Comparable():
		return false, errors.New("lists and maps cannot be compared")
	default:
		same = a == b
	}
	if same || len(more) == 0 {
		return same, nil
	}
	return equal(a, more[0], more[1:]...)
}

// isNil also holds for the result of ls or gets without keys, as in text/template.
func isNil(v reflect.Value) bool {
	return !v.IsValid() || (v.Kind() == reflect.Slice || v.Kind() == reflect.Map) && v.IsNil()
}

func unequal(a, b any) (bool, error) {
	same, err := equal(a, b)
	return !same, err
}

// ordering returns a comparison that holds for two results of order.
func ordering(from, to int) func(a, b any) (bool, error) {
	return func(a, b any) (bool, error) {
		c, err := order(a, b)
		return c == from || c == to, err
	}
}

// order compares two numbers or two texts, and returns -1, 0 or 1.
func order(a, b any) (int, error) {
	if x, y := numberOf(a), numberOf(b); x != nil && y != nil {
		return x.Cmp(y), nil
	}
	x, firstIsText := textOf(a)
	y, secondIsText := textOf(b)
	switch {
	case firstIsText && secondIsText:
		return cmp.Compare(x.text, y.text), nil
	case a == nil || b == nil:
		return 0, errors.New("a value to compare is missing: test for it with if, or give another one with or")
	}
	return 0, fmt.Errorf("cannot compare %s with %s: a value is text until atoi, parseBool or json converts it", kindOf(a), kindOf(b))
}

// numberOf returns nil for anything but a number. A float64 would round large integers.
func numberOf(value any) *big.Float {
	switch v := reflect.ValueOf(value); {
	case v.CanInt():
		return new(big.Float).SetInt64(v.Int())
	case v.CanUint():
		return new(big.Float).SetUint64(v.Uint())
	case v.CanFloat():
		return big.NewFloat(v.Float()) // neither JSON nor a template has NaN
	}
	return nil
}
