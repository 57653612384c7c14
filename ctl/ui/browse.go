// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"
	"errors"
	"io"
	"regexp"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

// store has the methods that read and write keys.
type store struct {
	cluster, other Cluster
	timeout        time.Duration
}

func (s store) browse() admin.BrowseClient {
	return admin.NewBrowseClient(s.cluster.ActiveConnection())
}

func (s store) list(ctx context.Context, r struct{ Prefix, Start escaped }) (any, error) {
	var children []object
	request := &admin.ListRequest{Prefix: []byte(r.Prefix), Start: []byte(r.Start), Limit: maxRows}
	last, err := receive(ctx, s.browse().List, request, func(part *admin.ListResponse) {
		for _, c := range part.GetChildren() {
			children = append(children, object{"key": escaped(c.GetKey()), "folder": c.GetFolder(), "bytes": c.GetValueBytes(), "revision": c.GetModRevision()})
		}
	})
	return object{"children": children, "next": escaped(last.GetNext())}, err
}

func (s store) usage(ctx context.Context, r struct{ Prefix escaped }) (any, error) {
	entry := func(e *admin.UsageEntry) object {
		return object{"key": escaped(e.GetKey()), "folder": e.GetFolder(), "keys": e.GetKeys(), "live": e.GetLiveBytes(), "history": e.GetHistoryBytes()}
	}
	var entries []object
	request := &admin.UsageRequest{Prefix: []byte(r.Prefix), Depth: 1, Limit: maxRows}
	last, err := receive(ctx, s.browse().Usage, request, func(part *admin.UsageResponse) {
		for _, e := range part.GetEntries() {
			entries = append(entries, entry(e))
		}
	})
	return object{"total": entry(last.GetTotal()), "entries": entries, "omitted": last.GetOmitted()}, err
}

type searchRequest struct {
	Prefix       escaped
	Pattern      string
	Regexp       bool // otherwise Pattern is literal text
	Keys, Values bool
}

func (s store) search(ctx context.Context, r searchRequest) (any, error) {
	if !r.Regexp {
		r.Pattern = regexp.QuoteMeta(r.Pattern)
	}
	var matches []object
	request := &admin.SearchRequest{Prefix: []byte(r.Prefix), Pattern: r.Pattern, Keys: r.Keys, Values: r.Values, Limit: maxRows}
	last, err := receive(ctx, s.browse().Search, request, func(part *admin.SearchResponse) {
		for _, m := range part.GetMatches() {
			matches = append(matches, object{"key": escaped(m.GetKey()), "excerpt": escape(string(m.GetExcerpt()), "")})
		}
	})
	return object{"matches": matches, "scanned": last.GetScannedKeys(), "more": last.GetMore()}, err
}

// maxVersions limits the history of a key.
const maxVersions = 50

func (s store) history(ctx context.Context, r struct{ Key escaped }) (any, error) {
	header, err := s.header(ctx, r.Key)
	if err != nil {
		return nil, err
	}
	var versions []object
	var oldest int64
	request := &admin.ChangesRequest{Key: []byte(r.Key), Limit: maxVersions + 1}
	_, err = receive(ctx, admin.NewHistoryClient(s.cluster.ActiveConnection()).Changes, request, func(part *admin.ChangesResponse) {
		oldest = max(oldest, part.GetOldest().GetRevision())
		for _, c := range part.GetChanges() {
			version := object{
				"revision": c.GetAt().GetRevision(), "time": timeOrNull(c.GetAt().GetTime()), "user": escaped(c.GetUser()),
				"bytes": c.GetSize(), "deleted": c.GetDeleted(), "expired": c.GetExpired(), "leased": c.GetLease() != 0,
			}
			if c.GetIssuer() != "" {
				version["issuer"] = escaped(c.GetIssuer())
			}
			versions = append(versions, version)
		}
	})
	if err != nil {
		return nil, err
	}
	// The version that was current at the last compaction is no change, but can be restored.
	first, err := s.get(ctx, r.Key, oldest)
	if first != nil && (versions == nil || versions[len(versions)-1]["revision"] != first.GetModRevision()) {
		versions = append(versions, object{
			"revision": first.GetModRevision(), "bytes": len(first.GetValue()), "leased": first.GetLease() != 0,
		})
	}
	return object{
		"versions": versions[:min(len(versions), maxVersions)], "more": len(versions) > maxVersions, "oldest": oldest,
		"cluster": formatCluster(header.GetClusterId()),
	}, err
}

type streamingRPC[Q, R any] = func(context.Context, Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error)

// receive calls each with every response of a stream, and returns the last.
func receive[Q, R any](ctx context.Context, open streamingRPC[Q, R], request Q, each func(*R)) (last *R, err error) {
	stream, err := open(ctx, request)
	if err != nil {
		return nil, err
	}
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return last, nil
		}
		if err != nil {
			return nil, err
		}
		each(part)
		last = part
	}
}

func timeOrNull(t *timestamppb.Timestamp) any {
	if t == nil {
		return nil
	}
	return t.AsTime()
}
