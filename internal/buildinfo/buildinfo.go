// SPDX-License-Identifier: Apache-2.0

// Package buildinfo reports the version and the commit of the running program. Releases
// have both from the linker; "go install" and "go build" leave them in Go's build
// information.
package buildinfo

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
)

// What programs start with; the linker replaces both.
const (
	DefaultVersion = "0.0.0-dev"
	DefaultCommit  = "unknown"
)

// DataFormat repeats state.Format for cleatctl, which must not link the store.
const DataFormat = 13

// Describe returns what --version prints after the program's name. Scripts take the version from
// the first word, and expect one line.
func Describe(version, commit string) string {
	return fmt.Sprintf("%s (commit %s, %s, data format %d)", version, commit, runtime.Version(), DataFormat)
}

// Complete returns version and commit as the linker set them. It takes what the linker
// did not set from Go's build information, where that has it.
func Complete(version, commit string) (string, string) {
	info, ok := debug.ReadBuildInfo()
	if !ok || version != DefaultVersion {
		return version, commit
	}
	return complete(info, commit)
}

// The end of a version that Go makes for a commit without a tag.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})(?:\+.*)?$`)

func complete(info *debug.BuildInfo, commit string) (string, string) {
	version := DefaultVersion
	if module := info.Main.Version; strings.HasPrefix(module, "v") { // otherwise "(devel)"
		version = strings.TrimPrefix(module, "v")
	}
	if commit != DefaultCommit {
		return version, commit
	}
	if found := pseudoVersion.FindStringSubmatch(version); found != nil {
		commit = found[1]
	}
	modified := ""
	for _, setting := range info.Settings {
		switch {
		case setting.Key == "vcs.revision" && len(setting.Value) >= 12:
			commit = setting.Value[:12]
		case setting.Key == "vcs.modified" && setting.Value == "true":
			modified = ".dirty" // as in packaging/version.sh
		}
	}
	return version, commit + modified
}
