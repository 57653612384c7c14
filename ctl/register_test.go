// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"strings"
	"testing"
)

// wantMisuse runs command lines that must be refused before anything is done.
func wantMisuse(t *testing.T, messages map[string]string) {
	t.Helper()
	for line, want := range messages {
		code, stdout, stderr := cleatctl(t, strings.Fields(line)...)
		if code != exitUsage || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("cleatctl %s: exit code %d, %s%s\nwant %s", line, code, stdout, stderr, want)
		}
	}
}

func TestRegister_RefusesWhatNobodyCouldResolve(t *testing.T) {
	wantMisuse(t, map[string]string{
		"register web":                               "register needs NAME and ADDRESS",
		"register w*b 127.0.0.1:80":                  `"w*b" is not a DNS name`,
		"register web 0.0.0.0:80":                    "others cannot connect to 0.0.0.0",
		"register web 127.0.0.1":                     "the check tcp needs an address with a port",
		"register web 127.0.0.1:80 --ttl 0":          "--ttl 0 is out of range",
		"register web 127.0.0.1:80 --failures 0":     "--failures 0 is out of range",
		"register web 127.0.0.1:80 --weight 70000":   "--weight 70000 is out of range",
		"register web 127.0.0.1:80 --priority 0":     "CoreDNS replaces --priority 0 with 10",
		"register web 127.0.0.1:80 --weight 0":       "CoreDNS replaces --weight 0 with 100",
		"register web 127.0.0.1:80 --interval 0s":    "--interval 0s is too short",
		"register web 127.0.0.1:80 --domain a..b":    `"a..b" is not a DNS name`,
		"register web 127.0.0.1:80 --check= -w json": "the check is empty",
	})
}
