// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"log/slog"
	"net"
	"os"
	"syscall"
	"testing"
)

// fill connects until the listener refuses, and returns the accepted connections.
func fill(t *testing.T, ls *Set, name string, borrow func(*Listener) net.Listener) (accepted []net.Conn) {
	t.Helper()
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := borrow(ls.limited(name, inner))
	go func() {
		defer inner.Close()
		for before := ls.Refused(); ls.Refused() == before; {
			c, err := net.Dial("tcp", inner.Addr().String())
			if err != nil {
				return
			}
			_, _ = c.Read(make([]byte, 1)) // until it is accepted or refused
			_ = c.Close()
		}
	}()
	for {
		c, err := l.Accept()
		if err != nil {
			return accepted
		}
		t.Cleanup(func() { _ = c.Close() })
		_, _ = c.Write([]byte{0})
		accepted = append(accepted, c)
	}
}

func limitFiles(t *testing.T, limit uint64) *Set {
	t.Helper()
	var old syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &old); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: limit, Max: old.Max}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &old) })
	return newSet(nil, slog.New(slog.DiscardHandler))
}

func TestConnections_KeepTheirSharesWhileTheStoreOpensFiles(t *testing.T) {
	ls := limitFiles(t, 240)
	clients := fill(t, ls, Client, (*Listener).Borrow)
	for range StoreFiles() {
		f, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
	}
	for _, name := range []string{Socket, Peer, Metrics} {
		if n := len(fill(t, ls, name, (*Listener).Borrow)); n != 10 {
			t.Errorf("%s accepts %d connections, want 10", name, n)
		}
	}
	_, _ = clients[0].Close(), clients[0].Close()
	if n := len(fill(t, ls, Client, (*Listener).Borrow)); n != 1 {
		t.Errorf("%d clients replace one that was closed twice", n)
	}
}
