// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"io"
	"net"
	"sync"
)

// floatingAddress passes the connections at its client port to one machine, as a virtual IP does.
type floatingAddress struct {
	life *life
	host string

	mu          sync.Mutex
	target      string     // under mu
	connections []net.Conn // under mu
}

// newFloatingAddress must precede the machines' settings, because their certificates name it.
func (l *life) newFloatingAddress() *floatingAddress {
	a := &floatingAddress{life: l, host: l.newHost()}
	listener, err := net.Listen("tcp", a.host+clientPort)
	l.must(err)
	context.AfterFunc(l.t.Context(), func() { _ = listener.Close() }) // which stops Accept
	l.background.Go(func() {
		defer a.point("")
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			a.forward(client, a.register(client))
		}
	})
	return a
}

// moveTo closes all connections, and passes the next ones to a machine.
func (a *floatingAddress) moveTo(m *machine) { a.point(m.host + clientPort) }

func (a *floatingAddress) point(target string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, client := range a.connections {
		_ = client.Close() // it may be closed already
	}
	a.target, a.connections = target, nil
}

func (a *floatingAddress) register(client net.Conn) (target string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.connections = append(a.connections, client)
	return a.target
}

// forward copies in the background until either side fails, which the other side then notices.
func (a *floatingAddress) forward(client net.Conn, target string) {
	member, err := net.Dial("tcp", target)
	if err != nil {
		_ = client.Close()
		return
	}
	for _, pair := range [][2]net.Conn{{client, member}, {member, client}} {
		a.life.background.Go(func() {
			defer pair[0].Close()
			_, _ = io.Copy(pair[0], pair[1])
		})
	}
}
