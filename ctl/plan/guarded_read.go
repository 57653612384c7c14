// SPDX-License-Identifier: Apache-2.0

package plan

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
	firstPage     = 128
	largestPage   = 8192
	pageBytes     = 1 << 20
	keyBytesGuess = 64
)

// SmallPage is a number of keys that is served quickly even if the values are large.
const SmallPage = 16

// Pager reads a range in pages, all at one revision.
type Pager struct {
	Client   WriteClient
	Timeout  time.Duration // of each request; zero: none
	Key, End string        // what is left of the range
	Revision int64         // zero: the first page sets it to the current one
	KeysOnly bool
	Limit    int64 // keys of the next page, which Next adapts; zero: a default

	// Next sets these.
	Cluster uint64
	Count   int64 // of the whole range
	Done    bool
}

// Next returns the next page. Call it until Done is set.
func (p *Pager) Next(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	p.Limit = cmp.Or(p.Limit, firstPage)
	page, err := p.read(ctx)
	timedOut := errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded
	if (timedOut || exceedsLimit(err)) && p.Limit > SmallPage && ctx.Err() == nil {
		p.Limit = SmallPage // the API limits keys, not bytes, and large values may follow small ones
		page, err = p.read(ctx)
	}
	if exceedsLimit(err) && p.Limit > 1 {
		p.Limit = 1
		return p.read(ctx)
	}
	return page, err
}

// Options select the rest of the range, in a request for Key.
func (p *Pager) Options() []clientv3.OpOption {
	options := []clientv3.OpOption{clientv3.WithRange(p.End), clientv3.WithRev(p.Revision)}
	if p.KeysOnly {
		options = append(options, clientv3.WithKeysOnly())
	}
	return options
}

// Skip makes the next page begin after the records.
func (p *Pager) Skip(records []*mvccpb.KeyValue) {
	if len(records) > 0 {
		p.Key = string(records[len(records)-1].GetKey()) + "\x00"
	}
}

func (p *Pager) read(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	ctx, cancel := withTimeout(ctx, p.Timeout)
	defer cancel()
	response, err := p.Client.Get(ctx, p.Key, append(p.Options(), clientv3.WithLimit(p.Limit))...)
	if err != nil {
		return nil, err
	}
	p.Revision = cmp.Or(p.Revision, response.Header.GetRevision())
	p.Cluster, p.Count = response.Header.GetClusterId(), cmp.Or(p.Count, response.Count)
	p.Done = !response.More || len(response.Kvs) == 0
	if p.Done {
		return response.Kvs, nil
	}
	size := 0
	for _, record := range response.Kvs {
		size += len(record.GetKey()) + len(record.GetValue()) + keyBytesGuess
	}
	if size < pageBytes/2 {
		p.Limit = min(2*p.Limit, largestPage)
	} else if size > 2*pageBytes {
		p.Limit = max(p.Limit*pageBytes/int64(size), 1)
	}
	p.Skip(response.Kvs)
	return response.Kvs, nil
}
