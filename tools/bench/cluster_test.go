// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"os/exec"
	"testing"
)

func TestCluster_FailedStartReportsStderr(t *testing.T) {
	b := fakeBench(t, "")
	c := b.contenders[0]
	c.command = func(*member) (*exec.Cmd, error) { return fakeCommand("nonsense") }
	_, err := startCluster(t.Context(), c, b.root, 1)
	if err == nil || !bytes.Contains([]byte(err.Error()), []byte("missing port in address")) {
		t.Errorf("got %v", err)
	}
}
