// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"
)

// TestMain lets the test binary run as the floor, like bench.
func TestMain(m *testing.M) {
	if os.Getenv(floorVariable) != "" {
		exit(serveFloor(os.Args[1:]))
	}
	os.Exit(m.Run())
}

// floorBench returns a short run with the floor as the only contender.
func floorBench(t *testing.T, only string) bench {
	t.Helper()
	s := settings{workloadFilter: regexp.MustCompile(only), rounds: 2, warmup: 20 * time.Millisecond, window: 100 * time.Millisecond}
	b := bench{settings: s, root: t.TempDir(), log: new(bytes.Buffer)}
	all, err := contenders(s, b.root)
	if err != nil {
		t.Fatal(err)
	}
	b.contenders = slices.DeleteFunc(all, func(c contender) bool { return c.name != floorTLS })
	return b
}
