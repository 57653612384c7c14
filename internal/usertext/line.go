// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// userInfo matches the user and password of a URL. It ends at the last @ of the word,
// because people do not escape the characters of a password.
var userInfo = regexp.MustCompile(`://[^\s/:@]*:\S*@`)

// Line returns a text for a message. It cannot begin another line of a log or control a
// terminal, and its URLs have no passwords.
func Line(text string) string {
	text = userInfo.ReplaceAllString(text, "://xxxxx@")
	var line strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		part := text[:size]
		if r == utf8.RuneError || !strconv.IsGraphic(r) && r != '\t' {
			part = strings.Trim(strconv.Quote(part), `"`)
		}
		line.WriteString(part)
		text = text[size:]
	}
	return line.String()
}
