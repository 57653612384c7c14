// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"slices"
	"strings"
	"testing"
)

func TestRecipients_AreEqualHoweverTheyAreWritten(t *testing.T) {
	const (
		a = "age1lggyhqrw2nlhcxprm67z43rta597azn8gknawjehu9d9dl0jq3yqqvfafg"
		b = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
	)
	for value, want := range map[string][]string{
		`["` + b + `", "` + a + `"]`:                               {a, b},
		`["` + strings.ToUpper(a) + `", "` + b + `", "` + a + `"]`: {a, b},
		`["none"]`: {NoEncryption},
		`"None"`:   {NoEncryption},
		`[]`:       nil,
	} {
		c, err := Load(writeConfig(t, "backup-recipients = "+value), nil, nil)
		if got := c.Recipients(); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s gives %q, %v, want %q", value, got, err, want)
		}
	}
	if _, err := Load(writeConfig(t, `backup-recipients = ["none", "`+a+`"]`), nil, nil); err == nil {
		t.Error(`"none" was accepted beside a key`)
	}
}
