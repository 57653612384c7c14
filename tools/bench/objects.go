// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"math/rand/v2"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// A template makes objects that resemble what an apiserver stores. Identifiers have a
// fixed width, so an object costs the client one copy and some hundred random bytes.
type template struct {
	text   string
	blanks []blank
	random *rand.Rand // only while the text is written
}

// A blank is an identifier that may occur several times in an object.
type blank struct {
	mark     string // stands for it in the text
	alphabet string
	scope    scope
	offsets  []int
}

// A scope says which objects share an identifier.
type scope int

const (
	perOwner scope = iota // all replicas of a deployment
	perObject
	perVersion
)

const (
	replicas = 30 // consecutive objects that have one owner

	decimalDigits = "0123456789"
	hexDigits     = "0123456789abcdef"
	nameLetters   = "bcdfghjklmnpqrstvwxz2456789" // of generated names
	varintBytes   = "\x83\x8a\x91\x9c\xa5\xae\xb2\xbb\xc4\xcd\xd0\xd9\xe6\xef\xf7\xf8"
)

// newTemplate wraps the message that write returns in the apiserver's envelope.
func newTemplate(kind string, seed int, write func(*template) string) *template {
	t := &template{random: rand.New(rand.NewPCG(uint64(seed), 0))}
	t.text = "k8s\x00" + message(message("v1", kind), write(t), "", "")
	for i := range t.blanks {
		b, offset := &t.blanks[i], 0
		for part := range strings.SplitAfterSeq(t.text, b.mark) {
			offset += len(part)
			if strings.HasSuffix(part, b.mark) {
				b.offsets = append(b.offsets, offset-len(b.mark))
			}
		}
	}
	return t
}

// object returns a version of the i-th object, the same in every run. It may be called
// concurrently.
func (t *template) object(i, version int) []byte {
	out := []byte(t.text)
	seeds := [...]uint64{perOwner: uint64(i / replicas), perObject: uint64(i), perVersion: mix(uint64(i)) + uint64(version)}
	for n, b := range t.blanks {
		random := rand.NewPCG(mix(seeds[b.scope]), uint64(n))
		first := out[b.offsets[0]:][:len(b.mark)]
		for j := range first {
			first[j] = b.alphabet[uint32(random.Uint64())%uint32(len(b.alphabet))]
		}
		for _, offset := range b.offsets[1:] {
			copy(out[offset:], first)
		}
	}
	return out
}

// blank returns the mark of a new identifier of at least 3 bytes, which the text must use.
func (t *template) blank(s scope, alphabet string, width int) string {
	mark := "\xfe\xff" + strings.Repeat(string([]byte{byte(len(t.blanks))}), width-2)
	t.blanks = append(t.blanks, blank{mark: mark, alphabet: alphabet, scope: s})
	return mark
}

func (t *template) uid(s scope) string {
	var groups []string
	for _, width := range []int{8, 4, 4, 4, 12} {
		groups = append(groups, t.blank(s, hexDigits, width))
	}
	return strings.Join(groups, "-")
}

func (t *template) ip() string {
	return "10.64." + t.blank(perObject, decimalDigits, 3) + "." + t.blank(perObject, decimalDigits, 3)
}

// time returns a message with the seconds since 1970.
func (t *template) time(s scope) string {
	return "\x08" + t.blank(s, varintBytes, 3) + "\xcf\x06\x10\x00"
}

var vocabulary = strings.Fields(`account api audit auth batch billing broker bucket cache catalog client cluster
	config database endpoint export feature gateway grpc host http index ingest interval level limit log max metrics
	mode order pool port proxy queue region replica retry search server session shard size storage timeout tls token
	topic trace worker`)

// words returns a name that all objects of the template share.
func (t *template) words(n int, separator string) string {
	words := make([]string, n)
	for i := range words {
		words[i] = vocabulary[t.random.IntN(len(vocabulary))]
	}
	return strings.Join(words, separator)
}

// managedBy returns an entry of metadata.managedFields.
func (t *template) managedBy(manager string, s scope, owned string) string {
	return field(17, message(manager, "Update", "v1", t.time(s))+field(6, "FieldsV1")+field(7, message("{"+owned+"}")))
}

// field encodes a string or a message as a protobuf field.
func field(number int, content string) string {
	return string(protowire.AppendString(protowire.AppendTag(nil, protowire.Number(number), protowire.BytesType), content))
}

// message encodes fields with the numbers from 1 on.
func message(fields ...string) (encoded string) {
	for i, content := range fields {
		encoded += field(i+1, content)
	}
	return encoded
}

// owns, ownsBelow and ownsItem return the JSON of managedFields for plain fields, for a
// nested object and for an item of a list.
func owns(names ...string) string {
	return `"f:` + strings.Join(names, `":{},"f:`) + `":{}`
}

func ownsBelow(name string, members ...string) string {
	return fmt.Sprintf(`"f:%s":{".":{},%s}`, name, strings.Join(members, ","))
}

func ownsItem(key, value string, members ...string) string {
	return fmt.Sprintf(`"k:{\"%s\":\"%s\"}":{".":{},%s}`, key, value, strings.Join(members, ","))
}
