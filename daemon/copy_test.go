// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"io/fs"
	"os"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// copyData copies a data directory. It begins again if a file disappears meanwhile: a failed
// store that could not be closed repeats its flush, and deletes the files of each attempt.
func copyData(t *testing.T, from, to string) {
	t.Helper()
	testprocess.Eventually(t, "a copy of "+from, func() error {
		err := os.CopyFS(to, os.DirFS(from))
		if errors.Is(err, fs.ErrNotExist) {
			return errors.Join(err, os.RemoveAll(to))
		}
		must(t, err)
		return nil
	})
}

// copyOptions returns options for a copy of a member's data directory.
func copyOptions(t *testing.T, o Options) Options {
	t.Helper()
	next := testOptions(t, shortDir(t))
	next.Config.RaftLog = o.Config.RaftLog
	copyData(t, o.Config.DataDir, next.Config.DataDir)
	return next
}

// startOnCopy starts a member on a copy of another's data directory, which a
// task that hangs may still have open.
func startOnCopy(t *testing.T, o Options) *testMember {
	t.Helper()
	return startMember(t, copyOptions(t, o))
}
