// SPDX-License-Identifier: Apache-2.0

package command

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestChangedName_IsAWarning(t *testing.T) {
	output := new(strings.Builder)
	log := slog.New(slog.NewTextHandler(output, nil))
	logChangedName(log, "db1", "db1")
	logChangedName(log, "(none)", "set")
	if output.Len() != 0 {
		t.Errorf("without a change: %s", output)
	}
	logChangedName(log, "(none)", "none")
	if !strings.Contains(output.String(), "host=(none) name=none") {
		t.Errorf("logged %q", output)
	}
}

func TestCheck_WarnsOfWhatIsIgnored(t *testing.T) {
	config := settings.Default()
	config.Name = "none"
	got := warnings(config, []string{"ETCD_NAME=x", "CLEATD_NAME=x"}, "(none)")
	if len(got) != 2 || !strings.Contains(got[0], "ETCD_NAME is ignored; ") || !strings.Contains(got[1], `"(none)" cannot be a member's name`) {
		t.Errorf("%q", got)
	}
	if got := warnings(config, nil, "none"); len(got) != 0 {
		t.Errorf("%q", got)
	}
}
