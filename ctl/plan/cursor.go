// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// cursor iterates over a source. The caller must call closeStream.
//
// Each page of Range counts the rest of the range, so paging takes quadratic time. A cursor
// reads one page for the revision and the count, which RangeStream reports only at its end,
// and streams the rest. After a broken stream it again reads one page, which etcd's client
// retries or whose error is final, and opens another stream.
type cursor struct {
	source   Source
	pages    Pager // its position also follows the stream
	records  []*mvccpb.KeyValue
	received int64

	pagesOnly bool                   // the server has no RangeStream, or no memory for another
	chunks    clientv3.GetStreamChan // nil: no stream is open
	cancel    context.CancelFunc     // of the stream
}

func (s Source) cursor() *cursor {
	return &cursor{source: s, pages: Pager{
		Client: s.Client, Timeout: s.Timeout, Revision: s.Revision, Limit: SmallPage,
		Key: cmp.Or(s.Prefix, "\x00"), End: clientv3.GetPrefixRangeEnd(s.Prefix),
	}}
}

// peek returns the current record, or nil after the last.
func (c *cursor) peek(ctx context.Context) (_ *mvccpb.KeyValue, err error) {
	for len(c.records) == 0 {
		if c.pages.Done && c.received < c.pages.Count { // an incomplete export would later prune the rest
			return nil, fmt.Errorf("read %v: received only %d of %d keys", c.source, c.received, c.pages.Count)
		}
		if c.pages.Done {
			return nil, nil
		}
		c.records, err = c.read(ctx)
		if err != nil {
			return nil, fmt.Errorf("read %v: %w", c.source, err)
		}
		c.received += int64(len(c.records))
		if c.source.Progress != nil {
			c.source.Progress(len(c.records))
		}
	}
	return c.records[0], nil
}

func (c *cursor) advance() { c.records = c.records[1:] }

// find advances to a key, and returns its record or nil.
func (c *cursor) find(ctx context.Context, key string) (*mvccpb.KeyValue, error) {
	for ; ; c.advance() {
		record, err := c.peek(ctx)
		if record == nil || string(record.Key) > key {
			return nil, err
		}
		if string(record.Key) == key {
			return record, nil
		}
	}
}

func (c *cursor) read(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	if first := c.pages.Count == 0; first || c.pagesOnly {
		return c.pages.Next(ctx)
	}
	records, err := c.receive(ctx)
	if err != nil {
		c.closeStream()
		c.pagesOnly = c.pagesOnly || status.Code(err) == codes.Unimplemented
		return c.pages.Next(ctx)
	}
	return records, nil
}

// receive returns the next chunk, and opens the stream if necessary.
func (c *cursor) receive(ctx context.Context) (_ []*mvccpb.KeyValue, err error) {
	if c.chunks == nil {
		ctx, c.cancel = context.WithCancel(ctx)
	}
	if c.source.Timeout != 0 {
		// A small member serves two streams at once, so two diffs can block each other.
		timeout := time.AfterFunc(c.source.Timeout, c.cancel)
		defer func() {
			if !timeout.Stop() {
				c.pagesOnly = true
			}
		}()
	}
	if c.chunks == nil {
		c.chunks, err = c.source.Client.GetStream(ctx, c.pages.Key, c.pages.Options()...)
		if err != nil {
			return nil, err
		}
	}
	chunk, open := <-c.chunks
	c.pages.Done = !open
	c.pages.Skip(chunk.GetKvs())
	return chunk.GetKvs(), chunk.Err()
}

func (c *cursor) closeStream() {
	if c.cancel != nil {
		c.cancel()
	}
	if c.chunks != nil {
		for range c.chunks { // the client's goroutine exits only after its last send
		}
	}
	c.chunks, c.cancel = nil, nil
}
