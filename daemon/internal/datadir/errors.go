// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/cleatd/cleat/daemon/settings"
)

// IsDiskFull reports whether a disk or a disk quota is exhausted.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// IsDiskFailure reports whether a disk is full or broken. A failed step may have taken
// effect then, such as a rename whose directory could not be synced. ext4 and XFS report
// corrupt metadata as EUCLEAN or EBADMSG.
func IsDiskFailure(err error) bool {
	return IsDiskFull(err) || errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EUCLEAN) || errors.Is(err, syscall.EBADMSG)
}

// RestartMayHelp reports whether an error of opening a file is the disk's, and not that of
// the settings. A path that is read-only from the start is more likely outside the unit's
// writable paths.
func RestartMayHelp(err error) bool { return IsDiskFailure(err) && !errors.Is(err, syscall.EROFS) }

// dataDirError wraps ErrConfig around an error of accessing the data directory, unless
// the disk has failed.
func dataDirError(err error) error {
	if RestartMayHelp(err) {
		return fmt.Errorf("data-dir: %w", err)
	}
	return fmt.Errorf("%w: data-dir: %v", settings.ErrConfig, err)
}
