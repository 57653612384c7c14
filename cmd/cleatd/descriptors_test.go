// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"time"
)

// answers opens a connection that stays open, and reports whether cleatd serves it.
func responds(t *testing.T, network, address string) bool {
	t.Helper()
	c, err := net.Dial(network, address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	_, _ = io.WriteString(c, "GET /livez HTTP/1.1\r\nHost: cleat\r\n\r\n") // if it fails, so does the read
	_, err = http.ReadResponse(bufio.NewReader(c), nil)
	return err == nil
}

func TestConnections_LeaveFileDescriptorsForTheStore(t *testing.T) {
	const limit = 256
	dir := t.TempDir()
	p := launch(t, nil, "sh", "-c", `ulimit -n 256 && exec "$@"`, "sh", os.Args[0],
		"--data-dir", dir+"/data", "--socket", dir+"/cleat.sock", "--listen-client", "127.0.0.1:0", "--listen-metrics", "127.0.0.1:0").ready()
	p.socket = dir + "/cleat.sock"
	client := p.client()
	if _, err := client.Put(limited(t), "foo", "bar"); err != nil {
		t.Fatal(err)
	}
	for leaked := 0; responds(t, "unix", p.socket); leaked++ {
		if leaked > limit*5/8 {
			t.Fatalf("clients hold %d of %d file descriptors", leaked, limit)
		}
	}
	p.await("connections are refused for lack of file descriptors")
	if !responds(t, "tcp", p.await(`metrics=(\S+)`)[1]) {
		t.Error("a probe is refused")
	}
	snapshot, err := client.SnapshotWithVersion(limited(t)) // it needs new files
	if err == nil {
		_, err = io.Copy(io.Discard, snapshot.Snapshot)
	}
	if err != nil {
		t.Error(err)
	}
}
