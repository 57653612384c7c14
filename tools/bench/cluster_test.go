// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"testing"
)

func TestCluster_FailedStartReportsStderr(t *testing.T) {
	b := floorBench(t, "")
	c := b.contenders[0]
	c.command = floorCommand(credentials{ca: "missing"})
	_, err := startCluster(t.Context(), c, b.root, 1)
	if err == nil || !bytes.Contains([]byte(err.Error()), []byte("open missing: no such file")) {
		t.Errorf("got %v", err)
	}
}
