// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// Printable returns a key, a value or a name in a form that is safe on a terminal. Plain
// text is unchanged. Anything else is quoted as in Go, so different texts stay different.
func Printable(text string) string {
	hidden := func(r rune) bool { return !strconv.IsPrint(r) }
	if !utf8.ValidString(text) || strings.ContainsFunc(text, hidden) || strings.HasPrefix(text, `"`) || strings.Trim(text, " ") != text {
		return strconv.Quote(text)
	}
	return text
}
