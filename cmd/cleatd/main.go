// SPDX-License-Identifier: Apache-2.0

// Command cleatd is one member of a cleat cluster.
package main

import (
	"os"
	"runtime/debug"

	"github.com/cleatd/cleat/daemon/command"
	"github.com/cleatd/cleat/internal/buildinfo"
)

// Set by the linker.
var (
	version = buildinfo.DefaultVersion
	commit  = buildinfo.DefaultCommit
)

func main() {
	// By default a Go program that crashes exits with code 2, with which systemd does
	// not restart cleatd. With this setting it exits with a signal instead.
	debug.SetTraceback("crash")
	version, commit = buildinfo.Complete(version, commit)
	os.Exit(command.Build{Version: version, Commit: commit}.Main(os.Args, os.Stderr))
}
