// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cleatd/cleat/backup/archive"
)

// read copies a file, and returns its size. After a broken connection it resumes at the
// same offset, as long as there is progress.
func (b *Bucket) read(ctx context.Context, key string, to io.Writer, pause func() error) (done int64, err error) {
	version, size := "", int64(0)
	for {
		options := minio.GetObjectOptions{}
		if done > 0 {
			if err := errors.Join(options.SetRange(done, 0), options.SetMatchETag(version)); err != nil {
				return done, err
			}
		}
		body, info, _, err := b.client.GetObject(ctx, b.at.Bucket, key, options)
		if err != nil {
			return done, err
		}
		if done == 0 {
			version, size = info.ETag, info.Size
		}
		from := &source{from: body}
		n, err := archive.CopyPaced(to, from, pause)
		_ = body.Close() // it was only read
		done += n
		switch {
		case from.err == nil || errors.Is(from.err, io.EOF) || done == size: // err is from the writer or the pause
			return done, err
		case n == 0 || ctx.Err() != nil:
			return done, from.err
		}
	}
}

// source records the error of its last read.
type source struct {
	from io.Reader
	err  error
}

func (s *source) Read(to []byte) (n int, err error) {
	n, err = s.from.Read(to)
	s.err = err
	return n, err
}

// stallTimeout aborts a transfer without progress. A part of an upload must take less.
const stallTimeout = 5 * time.Minute

var errStalled = errors.New("the transfer has stalled for five minutes: check the network")

// endStalled returns a context that is canceled when pause is not called for stallTimeout.
func endStalled(ctx context.Context, pause func() error) (_ context.Context, _ func() error, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	progress := func() error {
		timer.Reset(stallTimeout)
		return pause()
	}
	return ctx, progress, func() {
		timer.Stop()
		cancel(nil)
	}
}
