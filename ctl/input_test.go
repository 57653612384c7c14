// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"io"
	"os"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/ctltest"
)

// endless repeats a text forever.
type endless struct {
	text   string
	offset int
}

func (e *endless) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = e.text[(e.offset+i)%len(e.text)]
	}
	e.offset += len(p)
	return len(p), nil
}

func TestMain_RefusesHugeInput(t *testing.T) {
	ctltest.OwnContexts(t)
	t.Chdir(t.TempDir())
	ctltest.WriteFile(t, "huge", "", 0o600)
	if err := os.Truncate("huge", 4<<20); err != nil {
		t.Fatal(err)
	}
	socket := "--socket=" + new(ctltest.Admin).Open(t)
	for _, c := range []struct {
		line  string
		input io.Reader
		want  string
	}{
		{"put key", &endless{text: "v"}, "the limit is 32 MiB"},
		{"txn", &endless{text: "v"}, "the limit is 32 MiB"},
		{"txn", &endless{text: `mod("k") > "0"` + "\n"}, "more than 100,000 lines"},
		{"txn", strings.NewReader("\nget" + strings.Repeat(" k", 1<<20)), "more than 10,000 words"},
		{"txn", strings.NewReader(strings.Repeat("v", 1<<20)), "invalid condition"},
		{"watch --interactive", &endless{text: "v"}, "longer than 2 MiB"},
		{"user add alice --interactive=false", &endless{text: "v"}, "the limit is 32 KiB"},
		{"user add alice --interactive=false", &endless{text: "\n"}, "the limit is 32 KiB"},
		{"join 127.0.0.1:1 --token-file -", &endless{text: "v"}, "the limit is 2.0 MiB"},
		{"render huge -", nil, "huge: the input is too large"},
		{"cert show huge", nil, "huge: the input is too large"},
		{"ca import --cert huge --key huge", nil, "huge: the input is too large"},
	} {
		var stderr strings.Builder
		code := Main(append([]string{"cleatctl", socket}, strings.Fields(c.line)...), c.input, io.Discard, &stderr)
		if got := stderr.String(); code == 0 || !strings.Contains(got, c.want) || len(got) > 1000 {
			t.Errorf("%s: exit code %d, %.1000s", c.line, code, got)
		}
	}
}
