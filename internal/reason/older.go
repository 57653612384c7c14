// SPDX-License-Identifier: Apache-2.0

package reason

import (
	"regexp"
	"slices"
	"strings"
)

// This file recognizes the errors and notes of the versions of cleat that had no reasons. It is the
// only place that reads cleat's own messages, and it sees only those without a reason.
//
// The phrases record what programs that are already installed write. They are literals on
// purpose: do not change one when you reword a message, and add none for a new reason.

// olderPhrases maps each reason to the phrases that identify it. Any one of them is a match.
var olderPhrases = map[Reason][]string{
	TokenMalformed:      {"not a join token"},
	TokenOfOtherCluster: {"the token is not for this cluster"},
	TokenOfOtherKind:    {"the token is for something else"},
	TokenUnknown:        {"token unknown"},
	TokenExpired:        {"the token expired"},
	TokenUsedUp:         {"the token is used up"},
	TokenRevoked:        {"the token was revoked"},
	TokenFromFuture:     {"the clocks differ too much: the token was created at"},
	ClocksDiffer:        {"the clocks differ too much"},
	NameTaken:           {"already has the name"},

	LoginTokenMalformed:  {"not a token"},
	ServerOfOtherCluster: {"not a member of this cluster"},
	NoCAListener:         {"is it the CA listener"},
	ConnectionRefused:    {"connection refused"},

	MemberCorrupt:      {"this member is corrupt"},
	NotServing:         {"desc = cleat: "},
	AgentNeedsLogin:    {"login --agent"},
	OutsideNamespace:   {"only the keys below"},
	ReadTooLarge:       {"or with RangeStream"},
	CertificateIgnored: {`name ""`},

	DiskFull: {"not enough disk space", "no space left", "disk quota exceeded"},
}

func hasOlderPhrase(text string, r Reason) bool {
	return slices.ContainsFunc(olderPhrases[r], func(phrase string) bool { return strings.Contains(text, phrase) })
}

// fromOlderPhrase returns the part of text that begins with a phrase of r, or all of it.
func fromOlderPhrase(text string, r Reason) string {
	for _, phrase := range olderPhrases[r] {
		if start := strings.Index(text, phrase); start >= 0 {
			return text[start:]
		}
	}
	return text
}

func olderBlamesToken(text string) bool { return strings.Contains(text, "token") }

var olderNameTaken = regexp.MustCompile(`member ([0-9a-f]{16}) already has the name "([^"]*)"`)

func olderNameHolder(text string) (h Holder, taken bool) {
	match := olderNameTaken.FindStringSubmatch(text)
	if match == nil {
		return Holder{}, false
	}
	return Holder{ID: match[1], Name: match[2]}, true
}

// IsOlderYieldNote reports whether the note of a superseded member, which an older version has
// written without a cause, says that the member has yielded to another restore. Those versions
// apply the same test, so the note must keep this beginning as long as a downgrade is possible.
func IsOlderYieldNote(text string) bool {
	return strings.HasPrefix(text, "a backup of the same cluster was also restored at ")
}
