// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package job

import "os/exec"

func track(*exec.Cmd) processes { return &commandOnly{} }

// inForeground assumes that an interrupt comes from the terminal.
func inForeground() bool { return true }
