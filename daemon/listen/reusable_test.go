// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"errors"
	"net"
	"testing"
)

// Connections wait in the kernel's queue while no server uses the listener.
func TestReusableListener_QueuesConnections(t *testing.T) {
	for _, network := range []string{"tcp", "unix"} {
		t.Run(network, func(t *testing.T) {
			t.Chdir(t.TempDir()) // its path may be too long for a socket
			inner, err := net.Listen(network, map[string]string{"tcp": "127.0.0.1:0", "unix": "s"}[network])
			if err != nil {
				t.Fatal(err)
			}
			listener := new(Set).limited(Client, inner)
			defer listener.Close()
			for range 3 {
				first := listener.Borrow()
				ended := make(chan error, 1)
				go func() {
					c, err := first.Accept()
					if c != nil {
						_ = c.Close()
					}
					ended <- err
				}()
				if err := first.Close(); err != nil {
					t.Fatal(err)
				}
				if err := <-ended; !errors.Is(err, net.ErrClosed) {
					t.Fatalf("a closed listener: %v", err)
				}
				caller, err := net.Dial(network, inner.Addr().String())
				if err != nil {
					t.Fatal(err)
				}
				if _, err := caller.Write([]byte("hello")); err != nil {
					t.Fatal(err)
				}
				next := listener.Borrow()
				c, err := next.Accept()
				if err != nil {
					t.Fatal(err)
				}
				received := make([]byte, 5)
				if _, err := c.Read(received); err != nil || string(received) != "hello" {
					t.Errorf("received %q, %v", received, err)
				}
				_, _, _ = next.Close(), c.Close(), caller.Close()
			}
		})
	}
}

// A retired listener also ends its server.
func TestReusableListener_Retired(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	listener := new(Set).limited(Client, inner)
	borrowed := listener.Borrow()
	listener.Retire()
	if _, err := borrowed.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("connected, with %v", err)
	}
}
