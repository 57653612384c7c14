// SPDX-License-Identifier: Apache-2.0

package main

import (
	"math"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

func TestLayers_StackBelongsToTheCallee(t *testing.T) {
	const traces = `File: cleatd
Duration: 6s, Total samples = 100ms (1.6%)
-----------+-------------------------------------------------------
      60ms   internal/runtime/syscall/linux.Syscall6
             crypto/tls.(*Conn).Write
             google.golang.org/grpc/internal/transport.(*loopyWriter).run
-----------+-------------------------------------------------------
     pebble:  compact
      10ms   runtime.memmove
             github.com/cockroachdb/pebble/v2.(*DB).compact.func1.1
-----------+-------------------------------------------------------
      10ms   syscall.write
             github.com/cockroachdb/pebble/v2/sstable/blob.(*FileWriter).drainWriteQueue
-----------+-------------------------------------------------------
      20ms   github.com/cockroachdb/pebble/v2.(*Iterator).SeekPrefixGE
             github.com/cleatd/cleat/kv.(*batchReader).latest
             github.com/cleatd/cleat/raft.(*applier).ApplyBatch
-----------+-------------------------------------------------------
`
	got, err := layerShares(traces)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]float64{
		"gRPC, TLS and kernel: write": 0.6, "Pebble: flushes and compactions": 0.2, "apply: read the previous revision": 0.2,
	}
	for _, l := range layers {
		if math.Abs(got[l.name]-want[l.name]) > 0.001 {
			t.Errorf("%s: share %g, want %g", l.name, got[l.name], want[l.name])
		}
	}
	if _, err := layerShares("File: cleatd\n"); err == nil {
		t.Error("a profile without stacks was accepted")
	}
}

// After a rename in cleat, a layer's CPU time would silently count for another one.
func TestLayers_FunctionsExistInCleat(t *testing.T) {
	for _, c := range []struct{ layer, dir, receiver, method string }{
		{"apply: read the previous revision", "kv", "batchReader", "latest"},
		{"apply: other", "raft", "applier", "ApplyBatch"},
		{"raft log", "raft/internal/storage", "Log", `\w+`},
		{"decode requests", "api", "codec", "Unmarshal"},
		{"request handling and reads", "api", "Server", `\w+`},
	} {
		symbol := findMethod(t, c.dir, c.receiver, c.method)
		if symbol == "" {
			t.Errorf("%s: %s has no method %s.%s: was it renamed?", c.layer, c.dir, c.receiver, c.method)
			continue
		}
		shares, err := layerShares("-----------+\n      10ms   " + symbol + "\n")
		if err != nil || shares[c.layer] != 1 {
			t.Errorf("%s counts for %v, want %s (%v)", symbol, shares, c.layer, err)
		}
	}
}

// findMethod returns the name that a profile has for the method, or "".
func findMethod(t *testing.T, dir, receiver, method string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", "..", dir, "*.go"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no sources in %s: %v", dir, err)
	}
	declaration := regexp.MustCompile(`(?m)^func \((?:\w+ )?(\*?)(` + receiver + `)\) (` + method + `)\(`)
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if m := declaration.FindSubmatch(source); m != nil {
			receiver = string(m[2])
			if len(m[1]) > 0 {
				receiver = "(*" + receiver + ")"
			}
			return "github.com/cleatd/cleat/" + dir + "." + receiver + "." + string(m[3])
		}
	}
	return ""
}
