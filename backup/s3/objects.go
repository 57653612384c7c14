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
	"sync"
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
// memory of one part, and may be ten times as large as size.
func (s objectStore) Put(ctx context.Context, name string, content io.Reader, size int64) (err error) {
	b := s.bucket
	ctx, w := newWatchdog(ctx)
	defer w.stop()
	options := b.uploadOptions(10 * size)
	options.Progress = readerFunc(func(sent []byte) (int, error) {
		w.progress(len(sent))
		return len(sent), nil
	})
	if whole, is := content.(*bytes.Reader); is {
		options.DisableMultipart = true
		_, err = b.client.Client.PutObject(ctx, b.at.Bucket, b.at.key(name), whole, int64(whole.Len()), options)
	} else {
		s.abortAbandoned(ctx, path.Dir(name)+"/")
		w.progress(0)
		_, err = b.upload(ctx, b.at.key(name), readerFunc(w.exempt(content.Read)), options)
	}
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
	// The library also reports NoSuchKey for a 404 without S3's XML, as from a proxy.
	if said := minio.ToErrorResponse(err); said.Code == minio.NoSuchKey && said.XMLName.Local != "" {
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

// upload stores content of unknown size, and returns its ETag. The library keeps each part in
// memory, and so can send it again. It takes up to a minute to abort a canceled upload, which
// continues in the background after cleanupTimeout.
func (b *Bucket) upload(ctx context.Context, key string, content io.Reader, options minio.PutObjectOptions) (string, error) {
	// The library would take io.ErrUnexpectedEOF for the end, and ignore an error that comes
	// with the last bytes of a part. It must not read content after this function returns.
	var reading sync.Mutex
	whole := readerFunc(func(to []byte) (n int, err error) {
		reading.Lock()
		defer reading.Unlock()
		if err = ctx.Err(); err == nil {
			n, err = content.Read(to)
		}
		if err != nil && err != io.EOF {
			return 0, fmt.Errorf("read what to upload: %w", err)
		}
		return n, err
	})
	var uploaded minio.UploadInfo
	done := make(chan error, 2)
	go func() {
		var err error
		uploaded, err = b.client.Client.PutObject(ctx, b.at.Bucket, key, whole, -1, options)
		done <- err
	}()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cleanupTimeout, func() { done <- ctx.Err() }) })()
	err := <-done
	reading.Lock()
	defer reading.Unlock()
	if err != nil {
		return "", err
	}
	return uploaded.ETag, nil
}

type (
	readerFunc func([]byte) (int, error)
	writerFunc func([]byte) (int, error)
)

func (f readerFunc) Read(p []byte) (int, error)  { return f(p) }
func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
