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
	return IsDiskFull(err) || errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EROFS) ||
		errors.Is(err, syscall.EUCLEAN) || errors.Is(err, syscall.EBADMSG)
}

// SettingError is the error of a file or an address that a setting names. It wraps
// ErrConfig unless the cause is transient. It hides the cause, for which the advice would
// name the disk of data-dir.
func SettingError(setting string, err error) error {
	if settings.IsTransient(err) {
		return fmt.Errorf("%s: %v", setting, err)
	}
	return fmt.Errorf("%w: %s: %v", settings.ErrConfig, setting, err)
}

// dataDirError is SettingError for the data directory. It keeps the error of a failed disk.
func dataDirError(err error) error {
	if IsDiskFailure(err) && !errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("data-dir: %w", err)
	}
	return SettingError("data-dir", err)
}
