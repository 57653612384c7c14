// SPDX-License-Identifier: Apache-2.0

package connect

import "syscall"

func init() { exitWithParent = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM} }
