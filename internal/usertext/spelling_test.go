// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"strings"
	"testing"
)

func TestSimilar_ListsTheClosestNamesFirst(t *testing.T) {
	names := []string{"check", "listen-ca", "listen-peer", "token-file", "token"}
	for word, want := range map[string]string{
		"chekc": "check", "LISTEN_CA": "listen-ca", "peer": "listen-peer", "toke": "token token-file", "kcehc": "", "": "",
	} {
		if got := strings.Join(Similar(word, names), " "); got != want {
			t.Errorf("%q: got %q, want %q", word, got, want)
		}
	}
}
