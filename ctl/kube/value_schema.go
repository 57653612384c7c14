// SPDX-License-Identifier: Apache-2.0

package kube

import (
	_ "embed" // for schema.txt
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
)

// schemaText has a line for each message, followed by an indented line for each field:
//
//	MESSAGE [APIVERSION KIND]
//		NUMBER NAME TYPE
//
// NAME is "-" if JSON inlines the field. TYPE is a message, a scalar or a type with its own
// JSON encoding. The prefix "[]" makes it a list, and "{}" a map with string keys. The
// suffix "?" means that JSON omits the zero value.
//
//go:embed schema.txt
var schemaText string

type schema struct {
	messages map[string][]descriptor
	kinds    map[[2]string]string // message by API version and kind
}

// descriptor describes one field of a message.
type descriptor struct {
	number    protowire.Number
	name, typ string
	omitZero  bool
}

// anyObject is the message of unknown kinds. By convention, field 1 of every object is its
// metadata.
const anyObject = "object"

var loadSchema = sync.OnceValue(func() schema {
	s := schema{
		messages: map[string][]descriptor{anyObject: {{number: 1, name: "metadata", typ: "meta/v1.ObjectMeta"}}},
		kinds:    map[[2]string]string{},
	}
	var message string
	for line := range strings.Lines(schemaText) {
		switch words := strings.Fields(line); line[0] {
		case '#':
		case '\t':
			number, _ := strconv.Atoi(words[0]) // the generator wrote it
			typ, omitZero := strings.CutSuffix(words[2], "?")
			s.messages[message] = append(s.messages[message], descriptor{protowire.Number(number), words[1], typ, omitZero})
		default:
			message = words[0]
			s.messages[message] = nil
			if len(words) == 3 {
				s.kinds[[2]string(words[1:])] = message
			}
		}
	}
	return s
})
