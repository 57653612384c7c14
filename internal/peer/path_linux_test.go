// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"net"
	"testing"
)

func TestRoundTrips_AreKnownOnlyForTCP(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	tcp, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	pipe, _ := net.Pipe()
	defer pipe.Close()
	for raw, want := range map[net.Conn]bool{tcp: true, pipe: false} {
		writer := streamWriter{client: new(client)}
		writer.client.conn.Store(&conn{raw: raw})
		if _, recent, known := writer.RoundTrips(); known != want || (recent > 0) != want {
			t.Errorf("%T: %v, known: %t", raw, recent, known)
		}
	}
}
