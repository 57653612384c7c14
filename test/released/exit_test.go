// SPDX-License-Identifier: Apache-2.0

package released

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/command"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// endings are command lines for each exit code: 0 done, 1 failed, 2 misused or,
// of cleatd, only a person can mend it.
var endings = []string{
	"cleatctl version",
	"cleatctl get missing",
	"cleatctl status",
	"cleatctl lock name -- true",
	"cleatctl lock name -- sh -c false",
	"cleatctl user get missing",
	"cleatctl get k --rev=1000000",
	"cleatctl --socket=/nonexistent get k",
	"cleatctl --endpoints=" + closed + " --insecure-skip-tls-verify endpoint health",
	"cleatctl get",
	"cleatctl nonsense",
	"cleatctl get k --nonsense",
	"cleatctl get k -w nonsense",
	"cleatd reload --socket=/nonexistent",
	"cleatd nonsense",
	"cleatd --nonsense",
	"cleatd --raft-log=nonsense",
	"cleatd --config=/nonexistent",
	"cleatd check --raft-log=nonsense",
	"cleatd recover",
	"cleatd restore",
	"cleatd restore /nonexistent",
}

// closed stands in the list for an address that refuses connections.
const closed = "127.0.0.1:1"

func (m member) testExitCodes(t *testing.T) {
	present, address := list{}, testprocess.ClosedAddress(t)
	for _, line := range endings {
		words, code := strings.Fields(strings.ReplaceAll(line, closed, address)), 0
		if words[0] == "cleatctl" {
			_, _, code = m.ctl("", words[1:]...)
		} else {
			code = command.Build{}.Main(words, io.Discard)
		}
		present[line] = fmt.Sprint(code)
	}
	check(t, "exitcodes", present)
}
