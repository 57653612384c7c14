// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// historyService is an extension of cleat. etcd's API reads old revisions, but does not tell when a
// revision was made and by whom.
const historyService = "cleat.admin.v1.History"

type historyServer struct {
	*replica
}

func (s *historyServer) describe(d *description) {
	unary(d, "Locate", s.locate)
	d.stream("Changes", serverStream, s.changes)
}

// locate needs no permission for keys: a time says nothing about them.
func (s *historyServer) locate(ctx context.Context, c call, r *admin.LocateRequest) (any, error) {
	if r.Revision != 0 && r.Time != nil {
		return nil, status.Error(codes.InvalidArgument, "cleat: revision and time exclude each other")
	}
	if err := s.syncData(ctx, c.start); err != nil {
		return nil, err
	}
	if _, err := c.requireUser(ctx); err != nil {
		return nil, err
	}
	origins := s.machine.Origins(time.Now())
	response := new(admin.LocateResponse)
	var err error
	response.Oldest, response.Newest, err = s.keptRevisions(origins)
	if err != nil {
		return nil, err
	}
	first, at, err := s.machine.FirstTimed()
	if err != nil {
		return nil, err
	}
	if first != 0 {
		response.Timed = &admin.Moment{Revision: first, Time: timestamppb.New(at)}
	}
	revision := cmp.Or(r.Revision, response.Newest.Revision)
	if r.Time != nil && r.Time.AsTime().Before(time.Now()) {
		var known bool
		revision, known, err = s.machine.RevisionAt(r.Time.AsTime())
		if err != nil || !known {
			return response, err
		}
	}
	if revision >= response.Oldest.Revision && revision <= response.Newest.Revision {
		response.At, _, err = moment(origins, revision)
	}
	return response, err
}

// keptRevisions returns the limits of what can be read.
func (s *historyServer) keptRevisions(o *state.Origins) (oldest, newest *admin.Moment, err error) {
	oldest, _, err = moment(o, s.machine.OldestRevision())
	if err == nil {
		newest, _, err = moment(o, s.revision())
	}
	return oldest, newest, err
}

func moment(o *state.Origins, revision int64) (*admin.Moment, state.Origin, error) {
	origin, err := o.Of(revision)
	m := &admin.Moment{Revision: revision}
	if !origin.Time.IsZero() {
		m.Time = timestamppb.New(origin.Time)
	}
	return m, origin, err
}

// changes is admitted like a RangeStream, chunk by chunk.
func (s *historyServer) changes(stream *rpcStream) error {
	r := new(admin.ChangesRequest)
	if err := stream.receive(r); err != nil {
		return err
	}
	if len(r.Key) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	id, err := s.reader(stream.ctx, stream.restarted(), false)
	if err != nil {
		return err
	}
	admitted, err := s.admission.ReadChunks(stream.ctx, &stream.Caller)
	if err != nil {
		return err
	}
	defer admitted.Close()
	origins := s.machine.Origins(time.Now())
	response := new(admin.ChangesResponse)
	response.Oldest, response.Newest, err = s.keptRevisions(origins)
	if err != nil {
		return err
	}
	err = s.machine.History(id, state.HistoryRequest{
		Keys: kv.Range{Key: r.Key, End: r.RangeEnd}, Since: r.Since, Limit: r.Limit,
		Check: func() error { return admitted.Step(0) },
	}, func(events []kv.Event) error {
		size := 0
		for _, e := range events {
			size += len(e.Record)
			c, err := change(origins, e, r.Values)
			if err != nil {
				return err
			}
			response.Changes = append(response.Changes, c)
		}
		admitted.Sending()
		if err := stream.send(response); err != nil {
			return err
		}
		response = new(admin.ChangesResponse)
		return admitted.BeforeNext(size)
	})
	if err != nil {
		return s.admission.Refusal(err)
	}
	if response.Oldest == nil {
		return nil
	}
	return stream.send(response) // without changes, for the limits
}

func change(o *state.Origins, e kv.Event, values bool) (*admin.Change, error) {
	at, origin, err := moment(o, e.Record.ModRevision())
	value := e.Record.Value()
	c := &admin.Change{
		Key: e.Record.Key(), At: at, Deleted: e.Delete, Size: int64(len(value)), Lease: e.Record.Lease(),
		User: origin.User, Issuer: origin.Issuer, Expired: origin.Expired,
	}
	if values {
		c.Value = value
	}
	return c, err
}
