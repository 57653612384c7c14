// SPDX-License-Identifier: Apache-2.0

package kube

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

// decoder decodes one object. Its methods report false if the data does not match the type.
type decoder struct {
	schema
	unknown    bool // some field is shown by number
	mismatched bool // the schema has that field, with another type
}

// message returns the known fields in the schema's order, then the others by number.
func (d *decoder) message(name string, all fields, depth int) object {
	var o object
	var decoded []protowire.Number
	for _, desc := range d.messages[name] {
		found := all.numbered(desc.number)
		if len(found) == 0 {
			continue
		}
		value, ok := d.field(desc.typ, found, depth)
		if !ok {
			d.mismatched = true
			continue
		}
		decoded = append(decoded, desc.number)
		switch inner, _ := value.(object); {
		case desc.name == "-":
			o = inline(o, inner, desc.typ)
		case !desc.omitZero || found[0].integer != 0 || len(found[0].bytes) > 0:
			o = append(o, property{desc.name, value})
		}
	}
	rest := slices.DeleteFunc(all, func(f field) bool { return slices.Contains(decoded, f.number) })
	d.unknown = d.unknown || len(rest) > 0
	return append(o, rest.generic(depth)...)
}

// inline qualifies the numbers of inner, as in "VolumeSource#31", because outer may have the
// same ones.
func inline(outer, inner object, typ string) object {
	_, name, _ := strings.Cut(typ, ".")
	for _, p := range inner {
		if p.name[0] == '#' {
			p.name = name + p.name
		}
		outer = append(outer, p)
	}
	return outer
}

func (d *decoder) field(typ string, found fields, depth int) (any, bool) {
	switch {
	case strings.HasPrefix(typ, "[]"):
		return d.list(typ[2:], found, depth)
	case strings.HasPrefix(typ, "{}"):
		return d.entries(typ[2:], found, depth)
	case len(found) > 1:
		return nil, false
	}
	return d.value(typ, found[0], depth)
}

func (d *decoder) list(typ string, found fields, depth int) (list []any, ok bool) {
	list = make([]any, len(found))
	for i, f := range found {
		list[i], ok = d.value(typ, f, depth)
		if !ok {
			return nil, false
		}
	}
	return list, true
}

// entries decodes a map: a repeated message with a key and a value, which is zero if absent.
func (d *decoder) entries(typ string, found fields, depth int) (object, bool) {
	o, seen := make(object, len(found)), map[string]bool{}
	for i, f := range found {
		entry, ok := parse(f.bytes)
		key := string(entry.first(1).bytes)
		if !ok || f.wire != protowire.BytesType || !entry.match(protowire.BytesType, wireType(typ)) || seen[key] || !utf8.ValidString(key) {
			return nil, false
		}
		o[i].name, seen[key] = key, true
		value := entry.first(2)
		if value.number == 0 {
			value = field{wire: wireType(typ), bytes: []byte{}}
		}
		o[i].value, ok = d.value(typ, value, depth)
		if !ok {
			return nil, false
		}
	}
	return o, true
}

func (d *decoder) value(typ string, f field, depth int) (any, bool) {
	if f.wire != wireType(typ) || depth >= maxDepth {
		return nil, false
	}
	switch typ {
	case "int":
		return int64(f.integer), true
	case "bool":
		return f.integer != 0, true
	case "string":
		return string(f.bytes), utf8.Valid(f.bytes)
	case "bytes":
		return f.bytes, true
	}
	inner, ok := parse(f.bytes)
	if !ok {
		return nil, false
	}
	if _, ok := d.messages[typ]; ok {
		return d.message(typ, inner, depth+1), true
	}
	if element, ok := strings.CutPrefix(typ, "[]"); ok { // a list in a map is wrapped in a message
		list, ok := d.list(element, inner, depth+1)
		return list, ok && len(inner.numbered(1)) == len(inner)
	}
	return builtin(typ, inner)
}

// builtin decodes the messages that have their own JSON encoding.
func builtin(typ string, all fields) (any, bool) {
	const varint, bytes = protowire.VarintType, protowire.BytesType
	if len(all) == 0 {
		return nil, true
	}
	one, two := all.first(1), all.first(2)
	switch typ {
	case "time", "microtime":
		layout := time.RFC3339
		if typ == "microtime" {
			layout = "2006-01-02T15:04:05.000000Z07:00"
		}
		return time.Unix(int64(one.integer), int64(two.integer)).UTC().Format(layout), all.match(varint, varint)
	case "quantity":
		return string(one.bytes), all.match(bytes)
	case "intorstring":
		if one.integer == 0 {
			return int64(two.integer), all.match(varint, varint, bytes)
		}
		return string(all.first(3).bytes), all.match(varint, varint, bytes)
	case "json":
		value, err := parseJSON(one.bytes)
		return value, all.match(bytes) && (err == nil || len(one.bytes) == 0)
	}
	return nil, false
}

func wireType(typ string) protowire.Type {
	if typ == "int" || typ == "bool" {
		return protowire.VarintType
	}
	return protowire.BytesType
}
