// SPDX-License-Identifier: Apache-2.0

package guarded

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A page is small enough to be served quickly, but has many small values.
const (
	firstPage     = 16
	largestPage   = 2048
	pageBytes     = 1 << 20
	keyBytesGuess = 64
)

// Pager reads a range in pages, all at one revision.
type Pager struct {
	Client   Client
	Timeout  time.Duration // of each request; zero: none
	Key, End string        // what is left of the range
	Revision int64         // zero: the first page sets it to the current one
	KeysOnly bool

	// Next sets these.
	Cluster uint64
	Count   int64 // of the whole range
	Done    bool

	limit int64
}

// Next returns the next page. Call it until Done is set.
func (p *Pager) Next(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	p.limit = cmp.Or(p.limit, firstPage)
	page, err := p.read(ctx)
	timedOut := errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded
	if (timedOut || exceedsLimit(err)) && p.limit > firstPage && ctx.Err() == nil {
		p.limit = firstPage // the API limits keys, not bytes, and large values may follow small ones
		return p.read(ctx)
	}
	return page, err
}

func (p *Pager) read(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	options := []clientv3.OpOption{clientv3.WithRange(p.End), clientv3.WithRev(p.Revision), clientv3.WithLimit(p.limit)}
	if p.KeysOnly {
		options = append(options, clientv3.WithKeysOnly())
	}
	ctx, cancel := withTimeout(ctx, p.Timeout)
	defer cancel()
	reply, err := p.Client.Get(ctx, p.Key, options...)
	if err != nil {
		return nil, err
	}
	p.Revision = cmp.Or(p.Revision, reply.Header.GetRevision())
	p.Cluster, p.Count = reply.Header.GetClusterId(), cmp.Or(p.Count, reply.Count)
	if p.Done = !reply.More || len(reply.Kvs) == 0; p.Done {
		return reply.Kvs, nil
	}
	size := 0
	for _, record := range reply.Kvs {
		size += len(record.GetKey()) + len(record.GetValue()) + keyBytesGuess
	}
	if size < pageBytes/2 {
		p.limit = min(2*p.limit, largestPage)
	} else if size > 2*pageBytes {
		p.limit = max(p.limit*pageBytes/int64(size), 1)
	}
	p.Key = string(reply.Kvs[len(reply.Kvs)-1].GetKey()) + "\x00"
	return reply.Kvs, nil
}
