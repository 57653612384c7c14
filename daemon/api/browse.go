// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"errors"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/browse"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// browseService is an extension of cleat. With etcd's API, a client has to download all keys to
// list, measure or search them.
const browseService = "cleat.admin.v1.Browse"

type browseServer struct {
	*replica
	quotaUse func() []*admin.LimitUse
}

func (s *browseServer) describe(d *description) {
	d.stream("List", serverStream, func(stream *rpcStream) error {
		return serveScan(s, stream, new(admin.ListRequest), (*browse.Scan).List)
	})
	d.stream("Usage", serverStream, func(stream *rpcStream) error {
		return serveScan(s, stream, new(admin.UsageRequest), (*browse.Scan).Usage)
	})
	d.stream("Search", serverStream, func(stream *rpcStream) error {
		return serveScan(s, stream, new(admin.SearchRequest), (*browse.Scan).Search)
	})
	unary(d, "Quotas", s.quotas)
}

// serveScan reads a view of the store, which neither a compaction nor the installation
// of a snapshot affects.
func serveScan[R browse.Request](s *browseServer, stream *rpcStream, r R, run func(*browse.Scan, R) (proto.Message, error)) error {
	if err := stream.receive(r); err != nil {
		return err
	}
	keys, err := browse.Keys(r)
	if err != nil {
		return err
	}
	stream.first = &pb.RangeRequest{Key: keys.Key, RangeEnd: keys.End} // the access log records a read of this range
	list, _ := any(r).(*admin.ListRequest)
	out, err := s.newScanStream(stream, keys, list.GetSerializable())
	if err != nil {
		return err
	}
	defer out.admitted.Close()
	view, err := s.machine.View()
	if err != nil {
		return err
	}
	scan, err := browse.Open(view.View, out.readable, out)
	if err != nil {
		return cmp.Or(err, view.Close())
	}
	out.closeView = sync.OnceValue(func() error { return errors.Join(scan.Close(), view.Close()) })
	last, err := run(scan, r)
	if err = cmp.Or(err, out.closeView(), out.authorize()); err == nil {
		err = out.admitted.SendLast(proto.Size(last), func() error { return stream.send(last) })
	}
	return s.admission.Refusal(err)
}

// scanStream authorizes and admits each response of a scan.
type scanStream struct {
	stream    *rpcStream
	admitted  *admission.Scan
	closeView func() error // idempotent

	machine  *state.Machine
	id       state.Identity
	readable []kv.Range
	checked  *auth.Rules // the newest rules that are known to allow all of readable
}

func (s *browseServer) newScanStream(stream *rpcStream, keys kv.Range, serializable bool) (*scanStream, error) {
	id, err := s.reader(stream.ctx, stream.restarted(), serializable)
	if err != nil {
		return nil, err
	}
	rules := s.machine.Rules()
	parts, err := rules.Readable(auth.Caller(id), keys.Key, keys.End)
	if err = cmp.Or(err, rules.CheckRevision(auth.Caller(id))); err != nil {
		return nil, err
	}
	out := &scanStream{stream: stream, admitted: s.admission.Scan(stream.ctx, &stream.Caller, s.revision), machine: s.machine, id: id, checked: rules}
	for _, p := range parts {
		out.readable = append(out.readable, kv.Range{Key: p.Key, End: p.End})
	}
	return out, nil
}

func (s *scanStream) Step() (bool, error) { return s.admitted.Step() }

// Send closes the view if the client stops reading, because a view keeps obsolete files
// on the disk.
func (s *scanStream) Send(m proto.Message) error {
	if err := s.authorize(); err != nil {
		return err
	}
	release := func() { _ = s.closeView() } // the scan fails anyway
	if err := s.admitted.Send(proto.Size(m), func() error { return s.stream.send(m) }, release); err != nil {
		return err
	}
	return s.admitted.NextTurn()
}

// authorize fails if the user has lost any part of the scan. As with a watch, other
// changes of the rules do not matter.
func (s *scanStream) authorize() error {
	rules := s.machine.Rules()
	if rules == s.checked {
		return nil
	}
	for _, keys := range s.readable {
		if p := (&permit{holder: &holder{id: s.id}, reads: keys}); !p.allowedBy(rules) {
			return auth.ErrDenied
		}
	}
	s.checked = rules
	return nil
}
