// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/internal/objects"
)

// Objects returns the objects at the bucket's location, whichever cluster they belong to.
func (b *Bucket) Objects() objects.Store { return objectStore{b} }

type objectStore struct{ bucket *Bucket }

// List implements objects.Store, with one request for each 1,000 names.
func (s objectStore) List(ctx context.Context, dir, after string) (found []objects.Info, _ error) {
	b := s.bucket
	ctx, w := newWatchdog(ctx)
	defer w.stop()
	options := minio.ListObjectsOptions{Prefix: b.at.key(dir)}
	if after != "" {
		options.StartAfter = options.Prefix + after
	}
	for object := range b.client.ListObjectsIter(ctx, b.at.Bucket, options) {
		if object.Err != nil {
			return nil, b.explain(ctx, object.Err)
		}
		w.progress(0)
		// Servers also return the directory named after, and the empty object that stands for dir.
		if name := strings.TrimPrefix(object.Key, options.Prefix); name > after {
			found = append(found, objects.Info{Name: name, Size: object.Size})
		}
	}
	if err := ctx.Err(); err != nil { // the library ends a canceled listing without an error
		return nil, b.explain(ctx, err)
	}
	return found, nil
}

// Put implements objects.Store. A *bytes.Reader takes one request. Other content needs the
// memory of one part, and may be ten times as large as size. The library aborts a failed
// upload, also when ctx is done.
func (s objectStore) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	b := s.bucket
	options := b.uploadOptions(10 * size)
	if whole, is := content.(*bytes.Reader); is {
		size, options.DisableMultipart = int64(whole.Len()), true
	} else {
		size = -1
		s.abortAbandoned(ctx, path.Dir(name)+"/")
	}
	ctx, w := newWatchdog(ctx)
	defer w.stop()
	if size < 0 {
		content = readerFunc(w.exempt(wholeContent{content}.Read))
	}
	options.Progress = readerFunc(func(sent []byte) (int, error) {
		w.progress(len(sent))
		return len(sent), nil
	})
	_, err := b.client.Client.PutObject(ctx, b.at.Bucket, b.at.key(name), content, size, options)
	return b.explain(ctx, err)
}

// abortAbandoned deletes the parts that killed processes have left in dir. It ignores
// errors: the keys need not permit this, and the next upload tries again.
func (s objectStore) abortAbandoned(ctx context.Context, dir string) {
	b := s.bucket
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	found, _ := b.client.ListMultipartUploads(ctx, b.at.Bucket, b.at.key(dir), "", "", "", 1000)
	for _, upload := range found.Uploads {
		if time.Since(upload.Initiated) > archive.AbandonedAfter {
			_ = b.client.AbortMultipartUpload(ctx, b.at.Bucket, upload.Key, upload.UploadID)
		}
	}
}

// Get implements objects.Store.
func (s objectStore) Get(ctx context.Context, name string, to io.Writer) error {
	b := s.bucket
	ctx, w := newWatchdog(ctx)
	defer w.stop()
	_, err := b.read(ctx, b.at.key(name), writerFunc(w.exempt(to.Write)), ctx.Err)
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return fmt.Errorf("%s/%s: %w", b.at, name, fs.ErrNotExist)
	}
	return b.explain(ctx, err)
}

// Remove implements objects.Store. The error includes [archive.ErrUndeletable] if the
// server refuses.
func (s objectStore) Remove(ctx context.Context, name string) error {
	b := s.bucket
	ctx, w := newWatchdog(ctx)
	defer w.stop()
	err := b.remove(ctx, b.at.key(name))
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey { // from Google
		return nil
	}
	return b.explain(ctx, err)
}

// wholeContent keeps the library from storing truncated content. It would take
// io.ErrUnexpectedEOF for the end, and ignore an error that comes with the last bytes of a part.
type wholeContent struct{ from io.Reader }

func (c wholeContent) Read(to []byte) (int, error) {
	n, err := c.from.Read(to)
	if err != nil && err != io.EOF {
		return 0, fmt.Errorf("read what to upload: %w", err)
	}
	return n, err
}

type (
	readerFunc func([]byte) (int, error)
	writerFunc func([]byte) (int, error)
)

func (f readerFunc) Read(p []byte) (int, error)  { return f(p) }
func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
