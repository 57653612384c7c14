// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"io"
	"runtime"
	"testing"
	"weak"
)

func TestShrink_FreesWhatTheHandshakeNeeded(t *testing.T) {
	server, _, _ := pair(t)
	certificate := weak.Make(server.ConnectionState().PeerCertificates[0])
	server.Shrink()
	runtime.GC()
	if certificate.Value() != nil {
		t.Error("the client's certificate is still in memory")
	}
	buffers := server.inputBuffers()
	if len(buffers) != 2 {
		t.Fatalf("%d of the two buffers are found in %s", len(buffers), runtime.Version())
	}
	for _, b := range buffers {
		if b.Cap() != 0 {
			t.Errorf("a buffer keeps %d bytes", b.Cap())
		}
	}
}

// A client's first request may arrive with the end of its handshake.
func TestShrink_KeepsWhatHasArrived(t *testing.T) {
	server, client, under := pair(t)
	if _, err := io.WriteString(client, "request"); err != nil {
		t.Fatal(err)
	}
	if _, err := io.CopyN(server.inputBuffers()[0], under, 10); err != nil {
		t.Fatal(err)
	}
	server.Shrink()
	if err := client.Close(); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(server); string(got) != "request" || err != nil {
		t.Errorf("read %q, %v", got, err)
	}
}
