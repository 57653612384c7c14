// SPDX-License-Identifier: Apache-2.0

package kube

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/protofield"
)

// maxDepth limits the nesting of protobuf messages. Deeper ones are shown in base64.
const maxDepth = 32

// fields is the content of a protobuf message, sorted by field number.
type fields []field

type field struct {
	number  protowire.Number
	wire    protowire.Type
	integer uint64
	bytes   []byte
}

// parse splits one level of a message. If the message is invalid, it returns false and the
// fields before the fault.
func parse(b []byte) (all fields, ok bool) {
	for len(b) > 0 {
		f, err := protofield.First(b)
		if err != nil || f.Type == protowire.StartGroupType { // Kubernetes uses no groups
			break
		}
		all, b = append(all, field{f.Number, f.Type, f.Integer, f.Bytes}), b[len(f.Encoded):]
	}
	slices.SortStableFunc(all, func(a, b field) int { return cmp.Compare(a.number, b.number) })
	return all, len(b) == 0
}

// numbered returns the occurrences of one field.
func (all fields) numbered(number protowire.Number) fields {
	start, _ := slices.BinarySearchFunc(all, number, func(f field, n protowire.Number) int { return cmp.Compare(f.number, n) })
	end := start
	for end < len(all) && all[end].number == number {
		end++
	}
	return all[start:end]
}

// first returns the zero field if there is none with that number.
func (all fields) first(number protowire.Number) field {
	if found := all.numbered(number); len(found) > 0 {
		return found[0]
	}
	return field{}
}

// match reports whether the message has only fields 1, 2, ... with these wire types, each at
// most once.
func (all fields) match(wires ...protowire.Type) bool {
	for i, f := range all {
		if int(f.number) > len(wires) || f.wire != wires[f.number-1] || i > 0 && all[i-1].number == f.number {
			return false
		}
	}
	return true
}

// generic decodes a message without a schema. A field that repeats becomes a list.
func (all fields) generic(depth int) object {
	var o object
	for len(all) > 0 {
		var list []any
		for _, f := range all.numbered(all[0].number) {
			list = append(list, f.generic(depth))
		}
		p := property{"#" + strconv.Itoa(int(all[0].number)), list}
		if len(list) == 1 {
			p.value = list[0]
		}
		o, all = append(o, p), all[len(list):]
	}
	return o
}

// generic guesses whether bytes are text, a message or binary data, which protobuf does not
// tell apart. The tag of field 1 is a newline, so a message can look like text.
func (f field) generic(depth int) any {
	if f.wire != protowire.BytesType {
		return int64(f.integer)
	}
	text := string(f.bytes)
	printable := isPrintable(text, "\t\r\n")
	if depth < maxDepth && (!printable || strings.HasPrefix(text, "\n")) {
		if inner, ok := parse(f.bytes); ok {
			return inner.generic(depth + 1)
		}
	}
	if printable {
		return text
	}
	return object{{"base64", f.bytes}}
}

// isPrintable reports whether text has only printable characters and those in also.
func isPrintable(text, also string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) && !strings.ContainsRune(also, r) }) &&
		utf8.ValidString(text)
}
