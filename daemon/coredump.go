// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// DisableCoreDumps keeps private keys in this process's memory out of core
// dumps, and from other processes of the same user. It covers the whole process,
// because Go copies data as it likes and single pages (MADV_DONTDUMP) would not
// be enough. GOTRACEBACK=crash, without which Go makes no core dump, keeps them
// enabled.
func DisableCoreDumps() error {
	if os.Getenv("GOTRACEBACK") == "crash" {
		return nil
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("prctl PR_SET_DUMPABLE: %w", err)
	}
	return nil
}
