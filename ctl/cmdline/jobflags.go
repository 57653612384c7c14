// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"fmt"
	"io"

	"github.com/cleatd/cleat/internal/usertext"
)

// noteFlagsAfterJob warns about "lock deploy ./deploy.sh --json". The flag is cleatctl's, as
// it would be etcdctl's, but it looks like the script's.
func noteFlagsAfterJob(stderr io.Writer, levels []level, line parsedTokens) {
	const program = 2 // its place among the words: lock NAME COMMAND
	if len(levels) < 2 || levels[1].name != "lock" {
		return
	}
	for _, f := range line.flags {
		if f.wordsBefore > program {
			fmt.Fprintf(stderr, "cleatctl: %s is taken as a flag of cleatctl: to pass it to %[2]s, put -- before %[2]s\n",
				f.typed, usertext.Line(line.words[program]))
		}
	}
}
