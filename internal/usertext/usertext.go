// SPDX-License-Identifier: Apache-2.0

// Package usertext reads text as people save and copy it: in UTF-16 or with a byte-order
// mark, as Notepad and PowerShell write files, or with what a mail program and a word
// processor put around and into it.
//
// Line makes such text safe to show in a message. Keys and values of the store are data,
// and pass through nothing else here.
package usertext

import (
	"bytes"
	"encoding/binary"
	"strings"
	"unicode"
	"unicode/utf16"
)

// Decode returns the text in UTF-8 without a byte-order mark. It knows UTF-16 by its
// mark, or by the zero in the first character.
func Decode(text []byte) []byte {
	var order binary.ByteOrder
	switch {
	case len(text) < 2:
		return text
	case text[0] == 0xff && text[1] == 0xfe, text[0] != 0 && text[1] == 0:
		order = binary.LittleEndian
	case text[0] == 0xfe && text[1] == 0xff, text[0] == 0 && text[1] != 0:
		order = binary.BigEndian
	default:
		return bytes.TrimPrefix(text, []byte("\ufeff"))
	}
	units := make([]uint16, len(text)/2)
	for i := range units {
		units[i] = order.Uint16(text[2*i:])
	}
	return []byte(strings.TrimPrefix(string(utf16.Decode(units)), "\ufeff"))
}

// Word returns a text that has no blanks, such as a token, without the blanks, line ends,
// invisible characters and quotes that copying has added.
func Word(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) || unicode.In(r, unicode.Cc, unicode.Cf, unicode.Pi, unicode.Pf) || strings.ContainsRune("\"'`„‚<>", r) {
			return -1
		}
		return r
	}, text)
}
