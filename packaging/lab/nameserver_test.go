// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"net"
	"net/netip"
	"sync"
	"testing"

	"golang.org/x/net/dns/dnsmessage"
)

// nameServer is a DNS server that knows one name.
type nameServer struct {
	name      string
	addresses sync.Map // the keys are strings
}

// newNameServer serves at a port's address until the test ends.
func newNameServer(t *testing.T, at *port, name string) *nameServer {
	t.Helper()
	conn, err := inNamespace("/run/netns/"+at.namespace, func() (net.PacketConn, error) {
		return net.ListenPacket("udp", at.address+":53")
	})
	if err != nil {
		t.Fatal(err)
	}
	s := &nameServer{name: name}
	var serving sync.WaitGroup
	serving.Go(func() { s.serve(conn) })
	t.Cleanup(func() {
		_ = conn.Close()
		serving.Wait()
	})
	return s
}

func (s *nameServer) add(p *port)    { s.addresses.Store(p.address, nil) }
func (s *nameServer) remove(p *port) { s.addresses.Delete(p.address) }

func (s *nameServer) serve(conn net.PacketConn) {
	for buffer := make([]byte, 1500); ; {
		n, from, err := conn.ReadFrom(buffer)
		if err != nil { // it is closed
			return
		}
		var query dnsmessage.Message
		if query.Unpack(buffer[:n]) != nil || len(query.Questions) != 1 {
			continue
		}
		if packed, err := s.respond(query).Pack(); err == nil {
			_, _ = conn.WriteTo(packed, from) // the resolver retries
		}
	}
}

func (s *nameServer) respond(query dnsmessage.Message) *dnsmessage.Message {
	r := &dnsmessage.Message{Questions: query.Questions}
	r.ID, r.Response, r.Authoritative = query.ID, true, true
	switch q := query.Questions[0]; {
	case q.Name.String() != s.name+".":
		r.RCode = dnsmessage.RCodeNameError
	case q.Type == dnsmessage.TypeA:
		for address := range s.addresses.Range {
			r.Answers = append(r.Answers, dnsmessage.Resource{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
				Body:   &dnsmessage.AResource{A: netip.MustParseAddr(address.(string)).As4()},
			})
		}
	}
	return r
}
