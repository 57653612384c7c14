// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package shell

import (
	"errors"
	"io"
	"os/exec"
	"time"
)

// Guard fails, because only on Linux is the guard a process.
func Guard() error { return errors.ErrUnsupported }

func (j Job) startGuard() (io.ReadWriteCloser, func(done bool), error) { return j.startInProcess() }

func dieWithParent(*exec.Cmd) {}

func acceptPendingSignals() {}

var started = time.Now()

func sharedClock() time.Duration { return time.Since(started) }

// inForeground assumes that an interrupt comes from the terminal.
func inForeground() bool { return true }
