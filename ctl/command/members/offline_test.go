// SPDX-License-Identifier: Apache-2.0

package members

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestJoinAndRecover_NameCleatdWithoutAMember(t *testing.T) {
	for _, line := range []string{"join --token x 127.0.0.1", "recover --force-new-cluster"} {
		args := append(strings.Fields(line), "--socket", filepath.Join(t.TempDir(), "s"))
		if code, _, stderr := ctltest.Run(t, args...); code != cmdline.ExitFailed || !strings.Contains(stderr, "sudo cleatd "+args[0]) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}
