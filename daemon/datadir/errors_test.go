// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestSettingError_IsFinalOnlyIfWaitingCannotHelp(t *testing.T) {
	for cause, final := range map[error]bool{
		syscall.ENOENT: true, syscall.EACCES: true, errors.New("no rule"): true,
		syscall.EIO: false, syscall.EMFILE: false, syscall.ENOMEM: false, syscall.ESTALE: false, syscall.EADDRINUSE: false,
		&net.DNSError{IsNotFound: true}: false,
	} {
		if err := SettingError("token-file", &os.PathError{Err: cause}); errors.Is(err, settings.ErrConfig) != final {
			t.Errorf("%v: want final to be %v", err, final)
		}
	}
}
