// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cleatd/cleat/internal/backup/archive"
)

// read copies a file. After a broken connection it resumes at the same offset,
// as long as there is progress.
func (b *Bucket) read(ctx context.Context, key string, to io.Writer) error {
	version, size, done := "", int64(0), int64(0)
	for {
		options := minio.GetObjectOptions{}
		if done > 0 {
			if err := errors.Join(options.SetRange(done, 0), options.SetMatchETag(version)); err != nil {
				return err
			}
		}
		body, info, _, err := b.client.GetObject(ctx, b.at.Bucket, key, options)
		if err != nil {
			return err
		}
		if done == 0 {
			version, size = info.ETag, info.Size
		}
		from := &source{from: body}
		n, err := archive.CopyPaced(to, from, ctx.Err)
		_ = body.Close() // it was only read
		done += n
		switch {
		case err == nil && errors.Is(from.err, io.EOF) && size >= 0 && done != size:
			return fmt.Errorf("the server has sent %d bytes of an object of %d: check it and the proxies before it", done, size)
		case from.err == nil || errors.Is(from.err, io.EOF) || done == size: // err is from the writer or ctx
			return err
		case n == 0 || ctx.Err() != nil:
			return from.err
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

// A transfer without progress is canceled after smallStallTimeout while it has moved less than
// smallTransfer bytes, because it is cheap to repeat, and otherwise after stallTimeout. One part of
// a multipart upload must take less than stallTimeout.
const (
	smallTransfer     = 4 << 20
	smallStallTimeout = 30 * time.Second
	stallTimeout      = 5 * time.Minute
)

var errStalled = errors.New("the transfer has stalled: check the network and the server")

// watchdog cancels a transfer that has stalled. It is safe for concurrent use.
type watchdog struct {
	timer  *time.Timer
	cancel context.CancelCauseFunc
	bytes  atomic.Int64
}

// newWatchdog treats even a small transfer as costly if it is patient.
func newWatchdog(ctx context.Context, patient bool) (context.Context, *watchdog) {
	ctx, cancel := context.WithCancelCause(ctx)
	w := &watchdog{timer: time.AfterFunc(smallStallTimeout, func() { cancel(errStalled) }), cancel: cancel}
	if patient {
		w.progress(smallTransfer)
	}
	return ctx, w
}

func (w *watchdog) progress(bytes int) {
	if w.bytes.Add(int64(bytes)) < smallTransfer {
		w.timer.Reset(smallStallTimeout)
	} else {
		w.timer.Reset(stallTimeout)
	}
}

// exempt wraps the caller's Read or Write, which may block for any time.
func (w *watchdog) exempt(transfer func([]byte) (int, error)) func([]byte) (int, error) {
	return func(p []byte) (int, error) {
		w.timer.Stop()
		n, err := transfer(p)
		w.progress(n)
		return n, err
	}
}

func (w *watchdog) stop() {
	w.timer.Stop()
	w.cancel(nil)
}
