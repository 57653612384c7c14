// SPDX-License-Identifier: Apache-2.0

package accept

import (
	"errors"
	"io"
	"net"
	"testing"
)

func TestListener_AcceptsWhatItIsGiven(t *testing.T) {
	l := NewHandoff("grpc")
	given, far := net.Pipe()
	defer far.Close()
	go l.Give(given)
	got, err := l.Accept()
	if err != nil || got != given {
		t.Fatalf("accepted %v, %v", got, err)
	}
	if l.Addr().String() != "grpc" {
		t.Errorf("address %q", l.Addr())
	}
}

func TestListener_ClosesWhatComesTooLate(t *testing.T) {
	l := NewHandoff("grpc")
	for range 2 {
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close: %v", err)
	}
	given, far := net.Pipe()
	defer far.Close()
	l.Give(given)
	if _, err := far.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the connection is still open: %v", err)
	}
}
