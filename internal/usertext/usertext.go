// SPDX-License-Identifier: Apache-2.0

// Package usertext reads text that people save and copy: files with a byte order mark, as
// Notepad and PowerShell write them, files of NAME=value lines, and pasted tokens.
//
// [Line] and [Printable] make untrusted text safe to display. Keys and values of the store are
// data, and pass through nothing else here.
//
// [ReadFileUpTo] and [LimitReader] refuse input that is too large.
package usertext

import (
	"strings"
	"unicode"

	textunicode "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Decode removes a byte order mark, and converts the text to UTF-8 if the mark is that of UTF-16.
// It returns any other text unchanged, even if that is invalid UTF-8.
func Decode(text []byte) []byte {
	decoded, _, _ := transform.Bytes(textunicode.BOMOverride(transform.Nop), text) // neither decoder fails
	return decoded
}

// Word removes the white space, invisible characters and quotes that copying adds to a single
// word, such as a token.
func Word(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.White_Space, unicode.Cc, unicode.Cf, unicode.Pi, unicode.Pf) ||
			strings.ContainsRune("\"'`„‚<>", r) {
			return -1
		}
		return r
	}, text)
}
