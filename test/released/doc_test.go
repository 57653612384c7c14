// SPDX-License-Identifier: Apache-2.0

// Package released checks that a program that follows the manual of release 0.1.0 keeps
// working. It has the names that this manual shows: commands and their flags, settings,
// environment variables, exit codes, HTTP routes, gRPC methods, metrics, alerts, and the
// Go API of client, cleattest and admin. Everything else may change freely.
//
// testdata/api.txt is a record of the Go API, which apidiff compares with the source.
// Each other file in testdata is a sorted list, one item a line, with what is promised
// of it behind " = ". The tests make the same lists of the present source, and fail for
// each item that is missing or has changed. New items are free.
//
// A deliberate break edits or deletes the item's line, in the commit that gives the
// changelog its upgrade step. For a Go name, it extends the list "accepted" instead.
//
// After a release, this command records the Go API anew and adds the new items to the
// lists. Keep the added lines only for what the manual shows, and empty "accepted".
//
//	go test ./test/released -add
//
// Package test/upgrade checks what is on disk, and test/session what cleatctl prints in
// etcdctl's formats.
package released

import (
	"flag"
	"os"
	"strings"
	"testing"
)

var add = flag.Bool("add", false, "record the Go API, and add new items to the lists in testdata")

// The programs take nothing from the environment of whoever runs the tests.
func TestMain(m *testing.M) {
	flag.Parse()
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if strings.HasPrefix(name, "ETCDCTL_") || strings.HasPrefix(name, "CLEAT") || name == "STATE_DIRECTORY" {
			_ = os.Unsetenv(name)
		}
	}
	os.Exit(m.Run())
}
