// SPDX-License-Identifier: Apache-2.0

// Package released holds what users write against: commands and their flags,
// settings, environment variables, exit codes, fields of JSON, HTTP routes, gRPC
// methods, metrics, alerts and the exported names of all importable Go packages.
//
// testdata/api has records of the Go API, which apidiff compares with the source.
// Each other file in testdata is a sorted list, one item a line, with what is
// promised of it behind " = ". The tests make the same lists of the present source
// and fail for each item that is missing or has changed. New items are free. A
// release records them:
//
//	go test ./test/released -add
//
// -add only adds lines; it changes and removes no item. The lists begin with commit
// 31eb6d5, the first with data format 1. Package test/upgrade does the same for
// what is on disk.
package released

import (
	"flag"
	"os"
	"strings"
	"testing"
)

var add = flag.Bool("add", false, "add new items to the lists in testdata")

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
