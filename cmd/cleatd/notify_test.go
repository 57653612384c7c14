// SPDX-License-Identifier: Apache-2.0

package main

import (
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// notifySocket is the notification socket of systemd. Like systemd it reads all the
// time: the kernel may queue only ten messages, and then blocks the member.
type notifySocket struct {
	t       *testing.T
	arrived chan struct{} // holds one: there may be new messages
	passed  int           // messages that await has seen

	mu       sync.Mutex
	messages []string // under mu
}

func listenNotify(t *testing.T, path string) *notifySocket {
	t.Helper()
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	n := &notifySocket{t: t, arrived: make(chan struct{}, 1)}
	go n.collect(conn)
	return n
}

func (n *notifySocket) collect(conn *net.UnixConn) {
	for buf := make([]byte, 4096); ; {
		size, err := conn.Read(buf)
		if err != nil {
			return // the test has closed it
		}
		n.mu.Lock()
		n.messages = append(n.messages, string(buf[:size]))
		n.mu.Unlock()
		select {
		case n.arrived <- struct{}{}:
		default:
		}
	}
}

func (n *notifySocket) all() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.messages)
}

// await waits for a message that contains want, after the one that it found last.
func (n *notifySocket) await(want string) {
	n.t.Helper()
	for deadline := time.After(testTimeout); ; {
		unseen := n.all()[n.passed:]
		if at := slices.IndexFunc(unseen, func(m string) bool { return strings.Contains(m, want) }); at >= 0 {
			n.passed += at + 1
			return
		}
		select {
		case <-n.arrived:
		case <-deadline:
			n.t.Fatalf("systemd did not receive %q; it received %q", want, unseen)
		}
	}
}
