// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/protofield"
)

// translator translates the messages of one call between a tenant and the member. One
// goroutine may translate requests while another translates responses.
type translator struct {
	proxy  *Proxy
	method string
	down   *call
	leases chan int64 // as the tenant named them, for the responses that are due
}

func (p *Proxy) newTranslator(method string, down *call) *translator {
	t := &translator{proxy: p, method: method, down: down}
	if p.namespace != "" && leaseMethods[method] {
		t.leases = make(chan int64, maxQueuedRenewals)
	}
	return t
}

// mayOversize reports whether a response may take the idle memory. A translated one is also
// joined, decoded and encoded again, as is JSON, and four copies of an oversize one never fit.
func (t *translator) mayOversize() bool {
	return !t.down.becomesJSON() && (t.proxy.namespace == "" || !translated[t.method])
}

// leaseMethods have one response for each request, in order, and a request names one lease.
var leaseMethods = methodSet("/etcdserverpb.Lease/", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive")

// request returns a request as the member gets it. It consumes m.
func (t *translator) request(ctx context.Context, m *message) (*message, error) {
	n := t.proxy.namespace
	if n == "" || !translated[t.method] {
		return m, nil
	}
	shape, err := protofield.Measure(knownMethods()[t.method].Input(), m.data.Materialize())
	if err != nil {
		m.free()
		return nil, err
	}
	size := 2*m.data.Len() + shape.Overhead() + 4*len(n)*shape.Elements // decoded with longer keys, and encoded again
	if !t.down.charge(size) {
		m.free()
		return nil, errMessageMemory
	}
	defer t.down.release(size)
	received := m.data.Len()
	m, err = n.translate(t.method, m, protoreflect.MethodDescriptor.Input, func(r proto.Message) error {
		if err := n.addTo(r); err != nil {
			return err
		}
		if named, ok := r.(interface{ GetID() int64 }); ok && t.leases != nil {
			select {
			case t.leases <- named.GetID():
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		return t.proxy.leases.guard(ctx, r)
	})
	if err == nil && isUnary(t.method) { // a unary call holds its request until it ends
		t.down.memory.Force(budget.Requests, int64(max(m.data.Len()-received, 0)))
	}
	return m, err
}

// response returns a response as the program gets it. It consumes m.
func (t *translator) response(m *message) (*message, error) {
	n := t.proxy.namespace
	return n.translate(t.method, m, protoreflect.MethodDescriptor.Output, func(response proto.Message) error {
		var lease int64
		select {
		case lease = <-t.leases:
		default: // not one of leaseMethods
		}
		switch r := response.(type) {
		case *pb.LeaseGrantResponse:
			t.proxy.leases.remember(r.ID, r.TTL, r.TTL)
		case *pb.LeaseRevokeResponse:
			t.proxy.leases.forget(lease)
		case *pb.LeaseKeepAliveResponse:
			r.ID = lease
		case *pb.LeaseTimeToLiveResponse:
			r.ID = lease
		}
		return n.removeFrom(response)
	})
}
