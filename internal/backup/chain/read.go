// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync/atomic"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/cleatd/cleat/internal/backup/agefile"
)

// Options configures [Chain.Replay] and [Chain.Verify].
type Options struct {
	Dir         string // for the scratch store; it is deleted before and after
	Identities  []age.Identity
	Done, Total *atomic.Int64 // stored bytes, which are added; may be nil
	Pause       func() error  // is called after each block or piece; may be nil
}

func (o Options) advance(bytes int64) error {
	if o.Done != nil {
		o.Done.Add(bytes)
	}
	if o.Pause == nil {
		return nil
	}
	return o.Pause()
}

// meter reports progress after each block.
type meter struct {
	Options
	to              io.Writer
	bytes, reported int64
}

const blockBytes = 128 << 10

func (m *meter) Write(b []byte) (int, error) {
	n, err := m.to.Write(b)
	m.bytes += int64(n)
	if err == nil && m.bytes-m.reported >= blockBytes {
		err, m.reported = m.advance(m.bytes-m.reported), m.bytes
	}
	return n, err
}

// BrokenError is about an object that is missing or corrupt.
type BrokenError struct {
	Object string
	Latest Moment // that can be restored without it; zero if there is none
	Err    error
}

var (
	errMissing = errors.New("it is missing")
	errCorrupt = errors.New("it is corrupt")
)

func (e *BrokenError) Error() string {
	return fmt.Sprintf("%s: %v", e.Object, withLatest(e.Err, e.Latest))
}

// withLatest names what can be restored despite an error, if anything.
func withLatest(err error, latest Moment) error {
	if err == nil || latest.Revision == 0 {
		return err
	}
	return fmt.Errorf("%w; the latest point that can be restored is %v", err, latest)
}

func (e *BrokenError) Unwrap() error { return e.Err }

func (c *Chain) broken(o *Object, err error) *BrokenError {
	return &BrokenError{Object: c.path(o.Name()), Err: err}
}

// fetch copies the stored bytes to a writer, which may be nil, and checks their hash.
func (c *Chain) fetch(ctx context.Context, o *Object, options Options, to io.Writer) error {
	sum := sha256.New()
	m := &meter{Options: options, to: io.MultiWriter(sum, cmp.Or(to, io.Discard))}
	switch err := c.store.Get(ctx, c.path(o.Name()), m); {
	case errors.Is(err, fs.ErrNotExist):
		return c.broken(o, errMissing)
	case err != nil:
		return fmt.Errorf("read %s: %w", c.path(o.Name()), err)
	case !bytes.HasPrefix(sum.Sum(nil), o.hash[:]):
		return c.broken(o, errCorrupt)
	}
	return options.advance(m.bytes - m.reported)
}

// unpack calls use with the content of the stored bytes.
func (c *Chain) unpack(o *Object, stored io.Reader, ids []age.Identity, use func(io.Reader) error) (err error) {
	if o.Encrypted {
		stored, err = agefile.Decrypt(stored, ids)
	}
	var content *zstd.Decoder
	if err == nil {
		content, err = zstd.NewReader(stored, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(64*windowBytes))
	}
	if err == nil {
		defer content.Close()
		err = use(content)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", c.path(o.Name()), err)
	}
	return nil
}

// readBase calls use with a base's content. Only the hash tells a corrupt base from a failure of
// use, so it reads to the end. The exception is a base that no identity fits.
func (c *Chain) readBase(ctx context.Context, o *Object, options Options, use func(io.Reader) error) error {
	r, w := io.Pipe()
	fetched := make(chan error, 1)
	go func() {
		err := c.fetch(ctx, o, options, w)
		w.CloseWithError(err)
		fetched <- err
	}()
	err := c.unpack(o, r, options.Identities, use)
	if errors.Is(err, agefile.ErrIdentity) {
		r.Close()
		<-fetched
		return err
	}
	_, _ = io.Copy(io.Discard, r) // fetch reports the error
	return cmp.Or(<-fetched, err)
}

// readAhead is how many pieces are fetched at once, because a day has thousands of small ones.
const readAhead = 8

// prefetcher fetches the pieces of a path, which are then read in order.
type prefetcher struct {
	*Chain
	path    []*Object // that are not requested yet
	pending []chan fetched
}

type fetched struct {
	stored bytes.Buffer
	err    error
}

// maxPieceBytes is above a piece that ends with the largest entry.
const maxPieceBytes = 256 << 20

// next returns the content of o, which is the next piece of the path.
func (p *prefetcher) next(ctx context.Context, o *Object, options Options) (piece Piece, err error) {
	for ; len(p.pending) < readAhead && len(p.path) > 0; p.path = p.path[1:] {
		if o := p.path[0]; !o.Base {
			done := make(chan fetched, 1)
			p.pending = append(p.pending, done)
			go func() {
				f := fetched{err: p.broken(o, errCorrupt)}
				if o.Size <= maxPieceBytes {
					f.err = p.fetch(ctx, o, Options{}, &f.stored)
				}
				done <- f
			}()
		}
	}
	f := <-p.pending[0]
	p.pending = p.pending[1:]
	if err := cmp.Or(options.advance(o.Size), f.err); err != nil {
		return piece, err
	}
	err = p.unpack(o, &f.stored, options.Identities, func(r io.Reader) error {
		content, err := io.ReadAll(io.LimitReader(r, maxPieceBytes))
		if err == nil {
			piece, err = decodePiece(content)
		}
		return err
	})
	return piece, err
}
